// The frame of the web console: sign-in, navigation, and the view that the address names.

import { may, session, setSession, signIn } from "./lib/api.js";
import { el, nodesOf, patch } from "./lib/dom.js";
import { sentence } from "./lib/format.js";
import { outage, refresh } from "./lib/live.js";
import { href, route } from "./lib/route.js";
import { empty, pageHeader } from "./ui/widgets.js";
import { backtestView, backtestsView } from "./views/backtests.js";
import { claimsView } from "./views/claims.js";
import { createView } from "./views/create.js";
import { decisionView, decisionsView } from "./views/decisions.js";
import { gpusView } from "./views/gpus.js";
import { imageView, imagesView } from "./views/images.js";
import { instanceView } from "./views/instance.js";
import { instancesView } from "./views/instances.js";
import { namespaceView, namespacesView } from "./views/namespaces.js";
import { nodeView } from "./views/node.js";
import { nodesView } from "./views/nodes.js";
import { operationsView } from "./views/operations.js";
import { overviewView } from "./views/overview.js";
import { rulesView } from "./views/rules.js";
import { snapshotView, snapshotsView } from "./views/snapshots.js";
import { taskView, tasksView } from "./views/tasks.js";

const SECTIONS = [
  { path: "", title: "Overview", needs: "GET /instances", view: overviewView },
  { path: "instances", title: "Instances", needs: "GET /instances", view: instancesView, item: instanceView },
  { path: "create", title: "Create instance", needs: "POST /instances", view: createView, under: "instances" },
  { path: "snapshots", title: "Snapshots", needs: "GET /snapshots", view: snapshotsView, item: snapshotView },
  { path: "images", title: "Images", needs: "GET /images", view: imagesView, item: imageView },
  { path: "nodes", title: "Nodes", needs: "GET /nodes", view: nodesView, item: nodeView },
  { path: "gpus", title: "GPUs", needs: "GET /nodes", view: gpusView },
  {
    path: "namespaces",
    title: "Namespaces",
    tenantTitle: "Namespace",
    needs: "GET /auth/namespaces",
    view: namespacesView,
    item: namespaceView,
  },
  { path: "claims", title: "Claims", needs: "GET /admin/claims", view: claimsView },
  { path: "rules", title: "Rules", needs: "GET /rules/check", view: rulesView },
  { path: "tasks", title: "Tasks", needs: "GET /tasks", view: tasksView, item: taskView },
  { path: "operations", title: "Operations", needs: "GET /operations", view: operationsView },
  { path: "decisions", title: "Decisions", needs: "GET /decisions", view: decisionsView, item: decisionView },
  { path: "backtests", title: "Back-tests", needs: "GET /admin/backtests", view: backtestsView, item: backtestView },
];
// An id becomes part of API paths, so a link must not be able to put anything else there.
const PATH = /^([a-z]*)(?:\/([a-z0-9][\w.-]*))?$/i;

const at = (id) => document.getElementById(id);
const main = document.querySelector("main");
const closeDialogs = () => document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
const notFound = () => [pageHeader("Not found"), empty("This page does not exist, or your namespace may not see it.")];
// Two keys of one namespace can have different rights, and so different views.
const identity = () => session && [session.namespace, ...session.routes].join();
let viewOwner = null;

function showView() {
  closeDialogs();
  viewOwner = identity();
  if (!session) return main.replaceChildren();
  const [, name, id] = route().path.match(PATH) ?? [];
  const allowed = SECTIONS.filter(({ needs }) => may(needs));
  const current = allowed.find(({ path }) => path === name);
  const tab = ({ path, title, tenantTitle = title }) => {
    const isCurrent = path === (current?.under ?? name);
    return el("a", { href: href(path), "aria-current": isCurrent && "page" }, session.admin ? title : tenantTitle);
  };
  patch(at("sections"), allowed.filter(({ under }) => !under).map(tab));
  patch(at("outage"));
  const view = (id ? current?.item : current?.view) ?? notFound;
  main.replaceChildren(...nodesOf(view(id)));
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
  showTitle();
}

function showTitle() {
  document.title = [main.querySelector("h1")?.textContent, "fleet"].filter(Boolean).join(" · ");
}

/** An expired session only hides its view, so that the same user finds a half-filled form again. */
function showSession(reason) {
  closeDialogs();
  at("console").hidden = !session;
  at("login").hidden = Boolean(session);
  at("key").value = "";
  patch(at("login-problem"), reason);
  if (!session) return at("key").focus();
  at("user").textContent = at("namespace").value = session.namespace;
  at("read-only").hidden = !session.read_only;
  if (viewOwner !== identity()) return showView();
  main.focus();
  main.querySelector(".preview")?.dispatchEvent(new Event("input", { bubbles: true }));
  refresh();
}

at("login").addEventListener("submit", (event) => {
  event.preventDefault();
  signIn(at("namespace").value.trim(), at("key").value.trim()).catch((error) => {
    patch(at("login-problem"), sentence(error.message));
  });
});
at("sign-out").addEventListener("click", () => {
  setSession(null);
  showView();
  showTitle();
});
at("skip").addEventListener("click", () => main.focus());
addEventListener("polled", () => {
  const problem = outage();
  patch(at("outage"), problem && `${problem} The dimmed figures are old. Retrying…`);
  if (!problem) patch(at("updated"), `Updated ${new Date().toLocaleTimeString()}`);
  showTitle();
});
addEventListener("keydown", (event) => {
  const search = main.querySelector("[type=search]");
  if (event.key !== "/" || !search || event.target.closest("input, textarea, dialog")) return;
  event.preventDefault();
  search.focus();
});
addEventListener("sessionchange", (event) => showSession(event.detail));
addEventListener("hashchange", showView);
document.addEventListener("visibilitychange", refresh);
showSession();
