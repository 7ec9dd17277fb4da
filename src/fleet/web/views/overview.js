// What needs attention, the cluster's totals or a tenant's use, and the latest instances and decisions.

import { rebalanceButton } from "../actions/maintenance.js";
import { muteButton } from "../actions/mute.js";
import { get, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { RESOURCES, amount, percent, resourceStyle } from "../lib/format.js";
import { live } from "../lib/live.js";
import { loadReader } from "../ui/chart.js";
import { conditionSection } from "../ui/conditions.js";
import { decisionList } from "../ui/decision.js";
import { statusSection } from "../ui/status.js";
import { taskTable } from "../ui/task.js";
import { useTiles } from "../ui/use.js";
import { countTile, empty, link, meter, pageHeader, section, tile, unusedResources } from "../ui/widgets.js";
import { briefInstanceTable, createButton } from "./instances.js";
import { nodeGrid, overcommitted } from "./nodes.js";
import { findQuota } from "./quotas.js";

const ROWS = 8;
const RESOURCES_SHOWN = 10;

/** What instances hold. A claim reserves more until its namespace uses all of it. */
function sizeTile(cluster, [name, label]) {
  const reserved = cluster[`claims_unused_${name}`];
  const inClaims = cluster[`claimed_${name}`] - reserved + cluster[`overage_${name}`];
  const used = cluster[`unclaimed_used_${name}`] + inClaims;
  const total = cluster[`total_${name}`];
  const share = total ? `${percent(used / total)} of ${amount(total, name)}` : "no capacity yet";
  return tile(`${label} committed`, amount(used, name), total === null ? "no limit" : share, [
    total > 0 && meter(used, total),
    reserved > 0 && el("small", `+ ${amount(reserved, name)} claimed`),
  ]);
}

function resourceTile([name, { used, total }]) {
  const { label, unit } = resourceStyle(name);
  // An offline pool has no total, and must not look full.
  if (total === 0) return tile(`${label} in use`, amount(used, unit), "no node offers any now");
  return countTile({ label, unit, used, limit: total });
}

function furtherResources(sums) {
  const gpus = sums.gpus ? [["gpus", { used: sums.gpus_used, total: sums.gpus }]] : [];
  const fullness = ([, { used, total }]) => used / Math.max(total, 1);
  const fullest = Object.entries(sums.custom_resources).sort((a, b) => fullness(b) - fullness(a));
  const pools = Object.entries(sums.storage_pools).map(([name, sum]) => [`pool/${name}`, sum]);
  return [...gpus, ...pools, ...Object.entries(sums.hardware_resources), ...fullest.slice(0, RESOURCES_SHOWN)];
}

function totals({ cluster, ...sums }) {
  const notes = [
    sums.nodes_closed && `${amount(sums.nodes_closed)} cordoned or draining`,
    sums.nodes_failing && `creates fail on ${amount(sums.nodes_failing)}`,
  ];
  const active = `${amount(sums.nodes_active)} of ${amount(sums.nodes)}`;
  const { inUse = [], idle = [] } = Object.groupBy(furtherResources(sums), ([, { used }]) => (used ? "inUse" : "idle"));
  const tiles = el(
    "div.tiles",
    tile("Nodes active", active, notes.filter(Boolean).join(", ") || "none cordoned"),
    tile("Instances", amount(sums.instances), "holding capacity"),
    Object.entries(RESOURCES).map((resource) => sizeTile(cluster, resource)),
    inUse.map(resourceTile),
  );
  const aside = sums.first_nodes.some(overcommitted) && el("small", "The limits include overcommit");
  return section("Totals", [tiles, unusedResources("div.tiles", idle.map(resourceTile))], aside);
}

async function fleetSummary(withLoad) {
  const [overview, tasks] = await Promise.all([
    get("/admin/overview"),
    get("/tasks", { state: "running", limit: ROWS }),
  ]);
  const shown = overview.first_nodes;
  const none = empty("No node is registered yet: ", el("code", "fleet node register NAME"));
  return [
    totals(overview),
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
    return items.length ? draw(items) : empty(`No ${name} yet.`);
  });
  return section(`Latest ${name}`, content, link(`All ${name}`, name));
}

/** The conditions and the checks poll separately, because the checks are slow while a host is down. */
function healthSections() {
  const hasChecks = may("GET /status");
  let failedChecks = hasChecks ? null : 0;
  const conditions = conditionSection(muteButton, () => failedChecks);
  function follow(count) {
    if (count === failedChecks) return;
    failedChecks = count;
    conditions.querySelector("live-region").poll();
  }
  return [conditions, hasChecks && statusSection(follow)];
}

export function overviewView() {
  const withLoad = loadReader();
  return [
    pageHeader("Overview", null, [rebalanceButton(), createButton()]),
    healthSections(),
    may("GET /auth/namespaces") && live(may("GET /nodes") ? () => fleetSummary(withLoad) : ownUse, { seconds: 5 }),
    el(
      "div.columns",
      latest("instances", briefInstanceTable),
      may("GET /decisions") && latest("decisions", decisionList),
    ),
  ];
}
