// Polls the public API with the user's token. Text from the service is only ever inserted as text nodes.

const POLL_MS = 2000;
const TIMEOUT_MS = 10000;
const NODES_READ = 500;
const NODES_SHOWN = 60;
const ROWS = 20;
const SESSION_KEY = "fleet.session";
const UNITS = { cpus: [""], memory_mb: [" MiB", " GiB"], disk_gb: [" GiB", " TiB"] };
const LABELS = { cpus: "vCPUs", memory_mb: "Memory", disk_gb: "Disk", instances: "Instances" };
const TONES = { active: "good", running: "good", missing: "warn", stopped: "warn", error: "bad", lost: "bad" };
const CONSTRAINTS = [
  ...["gpus", "gpu_kind", "gpu_profile", "region", "arch"],
  ...["placement", "affinity", "placement_rules", "sleep_after_idle_seconds"],
];

// `epoch` numbers the polls. Only the newest one may draw and schedule the next.
const state = { session: null, epoch: 0, outcome: "", nodes: { items: [] } };
const at = (id) => document.getElementById(id);

/** Build an element from "tag.class.class". Empty children are skipped. */
function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  element.className = classes.join(" ");
  element.append(...children.filter(Boolean));
  return element;
}

const keyed = (key, element) => Object.assign(element, { key });
const badge = (text, tone = TONES[text] ?? "") => el(`span.badge.${tone}`, text);
const copyable = (text) => text && el("span.copy", text);
const owner = ({ namespace }) => namespace !== state.session.namespace && el("small", namespace);
const isSelected = (node) => !getSelection().isCollapsed && getSelection().containsNode(node, true);

/** Update the children of `parent` in place. Replacing them would lose focus, selection and the scroll anchor. */
function patch(parent, children) {
  const keyOf = (node) => node.key ?? `${node.nodeName}.${node.classList?.[0]}`;
  const unmatched = new Set(parent.childNodes);
  let previous = null;
  for (const child of children) {
    const old = [...unmatched].find((node) => keyOf(node) === keyOf(child));
    unmatched.delete(old);
    if (!old) {
      parent.insertBefore(child, previous ? previous.nextSibling : parent.firstChild);
    } else if (old instanceof Text) {
      if (old.data !== child.data && !isSelected(old)) old.data = child.data;
    } else if (!(old instanceof HTMLDetailsElement)) {
      old.className = child.className;
      old.style.cssText = child.style.cssText;
      patch(old, [...child.childNodes]);
    }
    previous = old ?? child;
  }
  for (const node of unmatched) {
    if (isSelected(node) || node.contains(document.activeElement)) node.classList?.add("stale");
    else node.remove();
  }
}

/** Patch a newest-first list. While it is in use, add no rows: they would push the selected row away. */
function patchFeed(list, rows) {
  const paused = isSelected(list) || list.querySelector(":focus-visible, [open] > :focus") !== null;
  list.closest("section").classList.toggle("paused", paused);
  if (!paused) return patch(list, rows);
  for (const old of list.children) {
    const row = rows.find(({ key }) => key === old.key);
    old.classList.toggle("stale", !row);
    if (row) patch(old, [...row.childNodes]);
  }
}

const setText = (id, text) => patch(at(id), [new Text(text)]);

/** GET `path`, or POST `body` to it. */
async function request(path, body) {
  const response = await fetch(path, {
    method: body ? "POST" : "GET",
    headers: body ? { "Content-Type": "application/json" } : { Authorization: `Bearer ${state.session.token}` },
    body: JSON.stringify(body),
    cache: "no-store",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(() => Promise.reject(new Error("The service does not respond.")));
  if (response.ok) return response.json();
  const problem = await response.json().catch(() => ({}));
  throw new Error(problem.detail || problem.title || `HTTP ${response.status}`, { cause: response.status });
}

function setSession(session, problem = "") {
  state.session = session;
  sessionStorage.setItem(SESSION_KEY, JSON.stringify(session));
  for (const id of ["board", "who", "live"]) at(id).hidden = !session;
  for (const id of ["tiles", "nodes", "decisions", "instances"]) at(id).replaceChildren();
  at("login").hidden = Boolean(session);
  at("nodes-section").hidden = session?.namespace !== "system";
  at("login-problem").textContent = problem;
  at("who-name").textContent = session?.namespace;
  at("key").value = "";
  if (!session) at(at("namespace").value ? "key" : "namespace").focus();
  poll();
}

async function poll() {
  const epoch = ++state.epoch;
  if (!state.session || document.hidden) return;
  const isAdmin = state.session.namespace === "system";
  let problem = "";
  try {
    const [decisions, instances, nodes, cluster] = await Promise.all([
      request(`/decisions?limit=${ROWS}${state.outcome && `&outcome=${state.outcome}`}`),
      request(`/instances?limit=${ROWS}`),
      isAdmin ? request(`/nodes?limit=${NODES_READ}`) : { items: [] },
      isAdmin && request("/admin/cluster-capacity"),
    ]);
    if (epoch !== state.epoch) return;
    state.nodes = nodes;
    drawNodes();
    patch(at("tiles"), tiles(cluster, nodes, instances));
    patchFeed(at("instances"), instances.items.map(instanceRow));
    patchFeed(at("decisions"), decisions.items.map(decisionRow));
    setText("instances-count", instances.next_cursor ? `latest ${instances.items.length}` : "");
    setText("decisions-empty", state.outcome ? "Nothing was refused." : "No decision yet.");
    setText("updated", `Updated ${new Date().toLocaleTimeString()}`);
    at("instances-empty").hidden = instances.items.length > 0;
    at("decisions-empty").hidden = decisions.items.length > 0;
  } catch (error) {
    if (epoch !== state.epoch) return;
    if (error.cause === 401) return setSession(null, "Your session has expired.");
    problem = error.message;
  }
  setText("live-problem", problem);
  at("board").classList.toggle("stale", Boolean(problem));
  setTimeout(() => epoch === state.epoch && poll(), POLL_MS);
}

/** Format an amount in the unit that suits `largest`. */
function amount(value, resource, largest = value) {
  if (value === null || value === undefined) return "unknown";
  const [unit, largeUnit] = UNITS[resource] ?? [""];
  const isLarge = largeUnit && largest >= 10240;
  const number = (isLarge ? value / 1024 : value).toLocaleString("en", { maximumFractionDigits: 1 });
  return number + (isLarge ? largeUnit : unit);
}

function age(iso) {
  const seconds = Math.max(0, Math.round((Date.now() - Date.parse(iso)) / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} d`;
}

function* tiles(cluster, nodes, instances) {
  const tile = (title, figure, note) => el("div.card", el("small", title), el("p.figure", figure), el("small", note));
  const count = (page) => `${page.items.length}${page.next_cursor ? "+" : ""}`;
  if (cluster) {
    const active = nodes.items.filter((node) => node.state === "active").length;
    const closed = nodes.items.filter((node) => node.scheduling !== "enabled").length;
    const failing = nodes.items.filter((node) => node.ranks_last_until).length;
    const notes = [closed && `${closed} cordoned or draining`, failing && `creates fail on ${failing}`];
    yield tile("Nodes active", `${active} of ${count(nodes)}`, notes.filter(Boolean).join(", ") || "none cordoned");
    for (const name of Object.keys(UNITS)) {
      const used = cluster[`unclaimed_used_${name}`] + cluster[`claimed_${name}`];
      const total = cluster[`total_${name}`];
      const share = total ? `${Math.round((100 * used) / total)} % of ${amount(total, name)}` : "no capacity yet";
      yield tile(`${LABELS[name]} committed`, amount(used, name), total === null ? "no limit" : share);
    }
  }
  const note = instances.next_cursor ? `the latest ${ROWS} are below` : "deleted ones are not counted";
  yield tile("Instances", count(instances), note);
}

function bar(name, committed, limit, measured) {
  const show = (value) => amount(value, name, Math.max(limit, committed));
  const bare = (value) => show(value).split(" ")[0];
  const percent = (value) => `${Math.min(100, (100 * value) / Math.max(limit, 1))}%`;
  const isMeasured = Number.isFinite(measured);
  const tone = committed > limit ? "bad" : committed > 0 && committed >= 0.9 * limit ? "warn" : "";
  const track = el(`span.track.${tone}`, isMeasured && el("span.tick"));
  track.style.setProperty("--committed", percent(committed));
  track.style.setProperty("--measured", percent(measured));
  const usage = limit === null ? `${show(committed)}, no limit` : `${bare(committed)} of ${show(limit)}`;
  const figures = el("small.figures", usage, isMeasured && ` · measured ${bare(measured)}`);
  return keyed(name, el("div.bar", el("small", LABELS[name] ?? name), limit !== null && track, figures));
}

function nodeCard(node) {
  const { metrics, capacity } = node;
  const sampled = node.sample_age_seconds === null ? "no sample" : `${Math.round(node.sample_age_seconds)} s ago`;
  const badges = [badge(node.state), node.scheduling !== "enabled" && badge(node.scheduling, "warn")];
  const header = el("header.row", el("h3", copyable(node.name)), ...badges, el("small.end", sampled));
  const card = keyed(node.name, el("article.card", header));
  if (node.ranks_last_until) {
    const until = new Date(node.ranks_last_until).toLocaleTimeString();
    card.append(el("p.bad", `Creates fail here. The node ranks last until ${until}.`));
  }
  if (capacity === null) {
    card.append(el("p.soft", "Accepts instances after its first sample."));
    return card;
  }
  const diskUsed = (metrics.disk_total_gb ?? NaN) - (metrics.disk_free_gb ?? NaN);
  const measured = {
    cpus: metrics.cpu_total_instance_vcpus,
    memory_mb: metrics.memory_total_instance_actual,
    disk_gb: Math.max(0, diskUsed - (metrics.disk_foreign_gb ?? 0)), // The limit excludes foreign data too.
    instances: metrics.instances_active,
  };
  for (const name in measured) card.append(bar(name, capacity.used[name], capacity.limit[name], measured[name]));
  if (node.gpu_count) card.append(bar("GPUs", node.gpu_count_used, node.gpu_count));
  for (const [profile, count] of Object.entries(node.mig_profiles)) {
    card.append(bar(profile, node.mig_profiles_used[profile] ?? 0, count));
  }
  return card;
}

function drawNodes() {
  const { items, next_cursor: hasMore } = state.nodes;
  const found = items.filter((node) => {
    const labels = Object.entries(node.labels).map((pair) => pair.join("="));
    const words = [node.name, node.state, node.scheduling, node.ranks_last_until && "creates failing", node.region];
    return [...words, ...labels].join(" ").toLowerCase().includes(at("filter").value.toLowerCase());
  });
  patch(at("nodes"), found.slice(0, NODES_SHOWN).map(nodeCard));
  setText("nodes-count", `${found.length}${hasMore ? "+" : ""}`);
  let note = found.length ? "" : "No node matches the filter. ";
  if (hasMore || found.length > NODES_SHOWN) note += "Not all nodes are shown; filter, or use fleet node list.";
  setText("nodes-note", items.length ? note : "No node is registered yet: fleet node register NAME");
}

function instanceRow(instance) {
  const error = instance.error && el("small.bad", instance.error);
  const cells = [
    el("td", copyable(instance.name), el("small.copy", instance.uuid), owner(instance), error),
    el("td", badge(instance.state)),
    el("td.node", copyable(instance.node) || "–"),
    ...Object.keys(UNITS).map((name) => el(`td.number.${name}`, amount(instance[name], name))),
    el("td.number.soft", age(instance.created_at)),
  ];
  return keyed(instance.uuid, el("tr", ...cells));
}

function decisionRow(decision) {
  const refused = decision.outcome === "refused";
  const outcome = refused ? badge(decision.code || "refused", "bad") : badge(decision.outcome, "good");
  const when = el("small.end", `${age(decision.created_at)} ago`);
  const header = el("div.row", outcome, el("strong", copyable(decision.node)), owner(decision), when);
  const list = el("dl");
  const details = el("details", el("summary", decision.summary), list);
  details.addEventListener("toggle", async () => {
    if (!details.open) return;
    const facts = await request(`/decisions/${decision.id}`).then(decisionFacts, (error) => [["error", error.message]]);
    list.replaceChildren(...[...facts].flatMap(([term, text]) => [el("dt", term), el("dd.soft", text)]));
  });
  return keyed(decision.id, el("li", header, details));
}

function* decisionFacts({ id, request: body, record }) {
  const abridge = (names, total) => names.slice(0, 8).join(", ") + (total > 8 ? ` and ${total - 8} more` : "");
  const sizes = [`${body.cpus} vCPU`, amount(body.memory_mb, "memory_mb"), amount(body.disk_gb ?? 0, "disk_gb")];
  const constraints = CONSTRAINTS.filter((name) => body[name]).map((name) => `${name} ${JSON.stringify(body[name])}`);
  yield ["id", copyable(id)];
  yield ["request", [...sizes, ...constraints].join(", ")];
  for (const [stage, reasons] of Object.entries(record.dropped)) {
    for (const [reason, names] of Object.entries(reasons)) {
      const total = record.counts[stage][reason];
      const shown = names.length ? `: ${abridge(names, total)}` : ""; // may be hidden from tenants
      yield [stage, `${total} dropped, ${reason}${shown}`];
    }
  }
  if (record.ranked.length) yield ["ranked", abridge(record.ranked, record.ranked_total)];
  for (const { text, by } of record.remedies?.length ? record.remedies : [{ text: record.remedy }]) {
    if (text) yield ["would help", by === "operator" ? `${text} (needs an operator)` : text];
  }
  yield ["strategy", record.strategy];
}

at("login").addEventListener("submit", (event) => {
  event.preventDefault();
  const namespace = at("namespace").value.trim();
  request("/auth", { namespace, key: at("key").value.trim() })
    .then(({ token }) => setSession({ namespace, token }))
    .catch((error) => setText("login-problem", error.message));
});
at("leave").addEventListener("click", () => setSession(null));
at("filter").addEventListener("input", drawNodes);
at("refused").addEventListener("change", (event) => {
  state.outcome = event.target.checked ? "refused" : "";
  at("decisions").replaceChildren();
  poll();
});
document.addEventListener("visibilitychange", poll);
try {
  setSession(JSON.parse(sessionStorage.getItem(SESSION_KEY)));
} catch {
  setSession(null);
}
