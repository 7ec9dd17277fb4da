// The frame of the web console: sign-in, navigation, and the view that the address names.

import { get, may, reloadRequest, session, signIn, signOut } from "./lib/api.js";
import { el, nodesOf, patch } from "./lib/dom.js";
import { sentence } from "./lib/format.js";
import { outage, refresh } from "./lib/live.js";
import { href, route } from "./lib/route.js";
import { closeDialogs, resumeDialogs, suspendDialogs } from "./ui/dialog.js";
import { button, empty, pageHeader } from "./ui/widgets.js";
import { auditView } from "./views/audit.js";
import { backtestView, backtestsView } from "./views/backtests.js";
import { claimsView } from "./views/claims.js";
import { coverageView } from "./views/coverage.js";
import { createView } from "./views/create.js";
import { decisionView, decisionsView } from "./views/decisions.js";
import { gpusView } from "./views/gpus.js";
import { imageView, imagesView } from "./views/images.js";
import { instanceView } from "./views/instance.js";
import { instancesView } from "./views/instances.js";
import { maintenanceView } from "./views/maintenance.js";
import { namespaceView, namespacesView } from "./views/namespaces.js";
import { networkView, networksView } from "./views/networks.js";
import { nodeView } from "./views/node.js";
import { nodesView } from "./views/nodes.js";
import { operationsView } from "./views/operations.js";
import { overviewView } from "./views/overview.js";
import { peopleView } from "./views/people.js";
import { quotasView } from "./views/quotas.js";
import { rulesView } from "./views/rules.js";
import { searchBox } from "./views/search.js";
import { settingsView } from "./views/settings.js";
import { snapshotView, snapshotsView } from "./views/snapshots.js";
import { storageView } from "./views/storage.js";
import { taskView, tasksView } from "./views/tasks.js";

/** The pages by subject. One that is `under` another has no link of its own. */
const GROUPS = {
  "": [{ path: "", title: "Overview", needs: "GET /instances", view: overviewView }],
  Guests: [
    { path: "instances", title: "Instances", needs: "GET /instances", view: instancesView, item: instanceView },
    { path: "create", title: "Create instance", needs: "POST /instances", view: createView, under: "instances" },
    { path: "snapshots", title: "Snapshots", needs: "GET /snapshots", view: snapshotsView, item: snapshotView },
    { path: "coverage", title: "Coverage", needs: "GET /snapshot-coverage", view: coverageView },
    { path: "images", title: "Images", needs: "GET /images", view: imagesView, item: imageView },
    { path: "networks", title: "Networks", needs: "GET /networks", view: networksView, item: networkView },
  ],
  Hosts: [
    { path: "nodes", title: "Nodes", needs: "GET /nodes", view: nodesView, item: nodeView },
    { path: "storage", title: "Storage", needs: "GET /storage/leftovers", view: storageView },
    { path: "gpus", title: "GPUs", needs: "GET /nodes", view: gpusView },
    { path: "maintenance", title: "Maintenance", needs: "GET /maintenance", view: maintenanceView },
  ],
  Placement: [
    { path: "decisions", title: "Decisions", needs: "GET /decisions", view: decisionsView, item: decisionView },
    { path: "rules", title: "Rules", needs: "GET /rules/check", view: rulesView },
    { path: "backtests", title: "Back-tests", needs: "GET /admin/backtests", view: backtestsView, item: backtestView },
  ],
  Activity: [
    { path: "operations", title: "Operations", needs: "GET /operations", view: operationsView },
    { path: "tasks", title: "Tasks", needs: "GET /tasks", view: tasksView, item: taskView },
    { path: "audit", title: "Audit log", needs: "GET /admin/events", view: auditView },
  ],
  Administration: [
    {
      path: "namespaces",
      title: "Namespaces",
      tenantTitle: "Namespace",
      needs: "GET /auth/namespaces",
      view: namespacesView,
      item: namespaceView,
    },
    { path: "people", title: "People", needs: "GET /auth/grants", view: peopleView },
    { path: "quotas", title: "Quotas", tenantTitle: "Quota", needs: "GET /quotas", view: quotasView },
    { path: "claims", title: "Claims", needs: "GET /admin/claims", view: claimsView },
    { path: "settings", title: "Settings", needs: "GET /admin/config", view: settingsView },
  ],
};
const SECTIONS = Object.values(GROUPS).flat();
// An id becomes part of API paths, so a link must not be able to put anything else there.
const PATH = /^([a-z]*)(?:\/([a-z0-9][\w.-]*))?$/i;

const at = (id) => document.getElementById(id);
const main = document.querySelector("main");
const notFound = () => [pageHeader("Not found"), empty("This page does not exist, or you may not see it.")];
// Two keys of one namespace can have different rights, and so different views.
const identity = () => session && [session.namespace, session.person, session.tag, ...session.routes].join();
let viewOwner = null;

function navigation(currentPath) {
  const tab = ({ path, title, tenantTitle = title }) =>
    el("a", { href: href(path), "aria-current": path === currentPath && "page" }, session.admin ? title : tenantTitle);
  return Object.entries(GROUPS).map(([subject, sections]) => {
    const tabs = sections.filter(({ needs, under }) => may(needs) && !under).map(tab);
    const label = subject && el("small", { "aria-hidden": "true" }, subject);
    return tabs.length > 0 && el("div", { key: subject, role: "group", "aria-label": subject }, label, tabs);
  });
}

/** On a phone, the navigation is behind a button. */
const showMenu = (isOpen) => at("menu").setAttribute("aria-expanded", isOpen);
const isMenuOpen = () => at("menu").ariaExpanded === "true";

function showView() {
  closeDialogs();
  showMenu(false);
  viewOwner = identity();
  if (!session) return main.replaceChildren();
  const [, name, id] = route().path.match(PATH) ?? [];
  const current = SECTIONS.find(({ path, needs }) => path === name && may(needs));
  patch(at("sections"), navigation(current?.under ?? name));
  patch(at("outage"), reloadRequest);
  const view = (id ? current?.item : current?.view) ?? notFound;
  main.replaceChildren(...nodesOf(view(id)));
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
  showTitle();
}

function showRights({ role, tag, read_only: isReadOnly, person, hasChoice }) {
  at("rights").classList.toggle("full", role === "owner" && !person);
  patch(at("rights"), [
    person && el("small", { id: "person" }, person),
    el("span.badge", { title: "Your role" }, isReadOnly ? `${role}, read-only` : role),
    tag && el("span.badge", { title: "You see only the guests with this tag" }, tag),
    hasChoice && el("a", { href: "/sign-in/#switch" }, "Switch"),
  ]);
}

function showTitle() {
  document.title = [main.querySelector("h1")?.textContent, "fleet"].filter(Boolean).join(" · ");
}

async function showVersion() {
  const { version } = await get("/healthz").catch(() => ({})); // The view reports an outage.
  patch(at("version"), version);
}

/** The provider knows one address of fleet, so a page of any other host goes there first. */
async function offerProvider() {
  const { page, provider } = await get("/auth/sign-in").catch(() => ({})); // A key needs no answer.
  const begin = () => location.assign(`${page}#${new URLSearchParams({ view: location.hash.slice(1) })}`);
  at("provider").hidden = !page;
  patch(at("provider"), page && button(`Sign in with ${provider}`, begin, "primary"));
  patch(at("key-advice"), `${page ? "Or use" : "Use"} the namespace and the key that your admin gave you.`);
}

/** An expired session only hides its view and dialogs, so that the same user finds a half-filled form again. */
function showSession(reason) {
  suspendDialogs();
  at("console").hidden = !session;
  at("login").hidden = Boolean(session);
  at("key").value = "";
  patch(at("login-problem"), reason);
  if (!session) {
    offerProvider();
    return at("key").focus();
  }
  at("user").textContent = at("namespace").value = session.namespace;
  showRights(session);
  showVersion();
  if (viewOwner !== identity()) return showView();
  main.focus();
  resumeDialogs();
  main.querySelector(".preview")?.dispatchEvent(new Event("input", { bubbles: true }));
  refresh();
}

at("login").addEventListener("submit", (event) => {
  event.preventDefault();
  signIn(at("namespace").value.trim(), at("key").value.trim()).catch((error) => {
    patch(at("login-problem"), sentence(error.message));
  });
});
at("sign-out").addEventListener("click", signOut);
addEventListener("signout", () => {
  showView();
  showTitle();
});
at("menu").addEventListener("click", () => showMenu(!isMenuOpen()));
// The link to the present page changes no address.
at("sections").addEventListener("click", (event) => event.target.closest("a") && showMenu(false));
at("sidebar").addEventListener("keydown", (event) => {
  if (event.key !== "Escape" || !isMenuOpen()) return;
  showMenu(false);
  at("menu").focus();
});
main.before(searchBox());
at("skip").addEventListener("click", () => main.focus());
addEventListener("polled", () => {
  const problem = outage();
  patch(at("outage"), problem ? `${problem} The dimmed figures are old. Retrying…` : reloadRequest);
  if (!problem) patch(at("updated"), `Updated ${new Date().toLocaleTimeString()}`);
  showTitle();
});
addEventListener("keydown", (event) => {
  const search = main.querySelector("[type=search]") ?? at("search").querySelector("input");
  if (event.key !== "/" || !search || event.target.closest("input, textarea, dialog")) return;
  event.preventDefault();
  search.focus();
});
addEventListener("sessionchange", (event) => showSession(event.detail));
addEventListener("hashchange", showView);
document.addEventListener("visibilitychange", refresh);
showSession();
