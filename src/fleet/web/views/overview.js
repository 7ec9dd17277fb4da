// The cluster's totals or a tenant's use, what needs attention, and the latest instances and decisions.

import { rebalanceButton } from "../actions/maintenance.js";
import { get, may, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { RESOURCES, amount, percent } from "../lib/format.js";
import { live } from "../lib/live.js";
import { decisionList } from "../ui/decision.js";
import { taskTable } from "../ui/task.js";
import { empty, link, meter, pageHeader, section, when } from "../ui/widgets.js";
import { createButton, instanceTable } from "./instances.js";
import { gpuPools, nodeGrid } from "./nodes.js";

const NODES_READ = 1000;
const NODES_SHOWN = 6;
const ROWS = 8;

const sum = (items, valueOf) => items.reduce((total, item) => total + Number(valueOf(item)), 0);
const concern = (node) =>
  4 * (node.state !== "active") + 2 * Boolean(node.ranks_last_until) + (node.scheduling !== "enabled");
const tile = (title, figure, note, bar) =>
  el("div.card", { key: title }, el("small", title), el("p.figure", figure), el("small", note), bar);

function* tiles(cluster, { items: nodes, next_cursor: hasMore }) {
  const scope = hasMore && `first ${NODES_READ} nodes`;
  const active = sum(nodes, (node) => node.state === "active");
  const closed = sum(nodes, (node) => node.scheduling !== "enabled");
  const failing = sum(nodes, (node) => node.ranks_last_until !== null);
  const notes = [scope, closed && `${closed} cordoned or draining`, failing && `creates fail on ${failing}`];
  yield tile("Nodes active", `${active} of ${nodes.length}`, notes.filter(Boolean).join(", ") || "none cordoned");
  yield tile(
    "Instances",
    amount(sum(nodes, (node) => node.capacity?.used.instances ?? 0)),
    scope || "holding capacity",
  );
  for (const [name, label] of Object.entries(RESOURCES)) {
    const [used, total] = [cluster[`unclaimed_used_${name}`] + cluster[`claimed_${name}`], cluster[`total_${name}`]];
    const share = total ? `${percent(used / total)} of ${amount(total, name)}` : "no capacity yet";
    yield tile(
      `${label} committed`,
      amount(used, name),
      total === null ? "no limit" : share,
      total > 0 && meter(used, total),
    );
  }
  const pools = nodes.flatMap(gpuPools);
  const [used, total] = [sum(pools, (pool) => pool.used), sum(pools, (pool) => pool.total)];
  if (total) yield tile("GPUs in use", `${used} of ${total}`, scope || "cards and MIG slices", meter(used, total));
}

async function fleetSummary() {
  const [cluster, nodes, tasks] = await Promise.all([
    get("/admin/cluster-capacity"),
    get("/nodes", { limit: NODES_READ }),
    get("/tasks", { state: "running", limit: ROWS }),
  ]);
  const shown = nodes.items.toSorted((a, b) => concern(b) - concern(a)).slice(0, NODES_SHOWN);
  const none = empty("No node is registered yet: ", el("code", "fleet node register NAME"));
  return [
    el("div.tiles", [...tiles(cluster, nodes)]),
    tasks.items.length > 0 && section("Running tasks", taskTable(tasks.items), link("All tasks", "tasks")),
    section("Nodes", shown.length ? nodeGrid(shown) : none, link("All nodes", "nodes")),
  ];
}

/** What a tenant uses, and the limits of its claim. */
async function ownUse() {
  const namespace = await get(`/auth/namespaces/${session.namespace}`);
  const resources = Object.entries(RESOURCES).map(([name, label]) => {
    const used = namespace[`used_${name}`];
    const limit = namespace[`limit_${name}`];
    const note = limit === null ? "no limit" : `of ${amount(limit, name)}`;
    return tile(`${label} in use`, amount(used, name), note, limit > 0 && meter(used, limit));
  });
  const expiry = namespace.claim_expires_at ? ["expires ", when(namespace.claim_expires_at)] : "never expires";
  const claim = namespace.claim_enforcement && tile("Claim", namespace.claim_enforcement, expiry);
  return el("div.tiles", resources, claim);
}

function latest(name, draw) {
  const content = live(async () => {
    const { items } = await get(`/${name}`, { limit: ROWS });
    return items.length ? draw(items, { brief: true }) : empty(`No ${name} yet.`);
  });
  return section(`Latest ${name}`, content, link(`All ${name}`, name));
}

export const overviewView = () => [
  pageHeader("Overview", null, [rebalanceButton(), createButton()]),
  live(may("GET /nodes") ? fleetSummary : ownUse, { seconds: 5 }),
  el("div.columns", latest("instances", instanceTable), latest("decisions", decisionList)),
];
