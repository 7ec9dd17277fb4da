// What needs attention, the cluster's totals or a tenant's use, and the latest instances and decisions.

import { rebalanceButton } from "../actions/maintenance.js";
import { get, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { RESOURCES, amount, percent, resourceStyle } from "../lib/format.js";
import { live } from "../lib/live.js";
import { attentionSection } from "../ui/attention.js";
import { loadReader } from "../ui/chart.js";
import { decisionList } from "../ui/decision.js";
import { statusSection } from "../ui/status.js";
import { taskTable } from "../ui/task.js";
import { useTiles } from "../ui/use.js";
import { countTile, empty, link, meter, pageHeader, section, tile } from "../ui/widgets.js";
import { createButton, instanceTable } from "./instances.js";
import { nodeGrid } from "./nodes.js";
import { findQuota } from "./quotas.js";

const ROWS = 8;
const RESOURCES_SHOWN = 10;

function* tiles({ cluster, ...sums }) {
  const notes = [
    sums.nodes_closed && `${amount(sums.nodes_closed)} cordoned or draining`,
    sums.nodes_failing && `creates fail on ${amount(sums.nodes_failing)}`,
  ];
  const active = `${amount(sums.nodes_active)} of ${amount(sums.nodes)}`;
  yield tile("Nodes active", active, notes.filter(Boolean).join(", ") || "none cordoned");
  yield tile("Instances", amount(sums.instances), "holding capacity");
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
  if (sums.gpus) {
    const inUse = `${amount(sums.gpus_used)} of ${amount(sums.gpus)}`;
    yield tile("GPUs in use", inUse, "cards and MIG slices", meter(sums.gpus_used, sums.gpus));
  }
  const fullness = ([, { used, total }]) => used / Math.max(total, 1);
  const fullest = Object.entries(sums.custom_resources).sort((a, b) => fullness(b) - fullness(a));
  const pools = Object.entries(sums.storage_pools).map(([name, sum]) => [`pool/${name}`, sum]);
  const shown = [...pools, ...Object.entries(sums.hardware_resources), ...fullest.slice(0, RESOURCES_SHOWN)];
  for (const [name, { used, total }] of shown) {
    const { label, unit } = resourceStyle(name);
    // An offline pool has no total, and must not look full.
    if (total === 0) yield tile(`${label} in use`, amount(used, unit), "no node offers any now");
    else yield countTile({ label, unit, used, limit: total });
  }
}

async function fleetSummary(withLoad) {
  const [overview, tasks] = await Promise.all([
    get("/admin/overview"),
    get("/tasks", { state: "running", limit: ROWS }),
  ]);
  const shown = overview.first_nodes;
  const none = empty("No node is registered yet: ", el("code", "fleet node register NAME"));
  return [
    section("Totals", el("div.tiles", [...tiles(overview)])),
    tasks.items.length > 0 && section("Running tasks", taskTable(tasks.items), link("All tasks", "tasks")),
    section("Nodes", shown.length ? nodeGrid(await withLoad(shown)) : none, link("All nodes", "nodes")),
  ];
}

async function ownUse() {
  const [namespace] = (await get("/auth/namespaces")).items;
  return section("Use", useTiles(namespace, await findQuota(namespace.name)));
}

function latest(name, draw) {
  const content = live(async () => {
    const { items } = await get(`/${name}`, { limit: ROWS });
    return items.length ? draw(items, { brief: true }) : empty(`No ${name} yet.`);
  });
  return section(`Latest ${name}`, content, link(`All ${name}`, name));
}

export function overviewView() {
  const withLoad = loadReader();
  return [
    pageHeader("Overview", null, [rebalanceButton(), createButton()]),
    attentionSection(),
    may("GET /status") && statusSection(),
    live(may("GET /nodes") ? () => fleetSummary(withLoad) : ownUse, { seconds: 5 }),
    el("div.columns", latest("instances", instanceTable), latest("decisions", decisionList)),
  ];
}
