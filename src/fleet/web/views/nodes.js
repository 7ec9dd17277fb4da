// The nodes as cards, each with its capacity and its load.

import { rebalanceButton } from "../actions/maintenance.js";
import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { RESOURCES, counted, duration, pairTexts, resourceStyle } from "../lib/format.js";
import { disk, listed, memory } from "../sentences/phrases.js";
import { blockNotice } from "../ui/blocks.js";
import { loadChart, loadReader } from "../ui/chart.js";
import { filterBar, pagedList } from "../ui/list.js";
import { badge, nodeLink, pageHeader, unusedResources, usage } from "../ui/widgets.js";

const PAGE = 24;
const SCAN = { nodes: 500, pages: 40 };

/** Return a page of the nodes that pass `test`. The API has no filter, and its cursor is the last name. */
export async function findNodes(cursor, test) {
  const items = [];
  for (let read = 0; read < SCAN.pages && cursor !== null; read++) {
    const page = await get("/nodes", { limit: read ? SCAN.nodes : PAGE + 1, cursor });
    items.push(...page.items.filter(test));
    if (items.length > PAGE) return { items: items.slice(0, PAGE), next_cursor: items[PAGE - 1].name };
    cursor = page.next_cursor;
  }
  return { items, next_cursor: cursor };
}

const RETURN_STATES = {
  switch_on: "to be switched on",
  awaited: "return awaited",
  probation: "in probation",
  last_resort: "last resort",
};

export const nodeBadges = (node) => [
  badge(node.state),
  node.pressed_for.map((cause) => badge(`${cause} pressure`, "warn")),
  node.scheduling !== "enabled" && badge(node.scheduling),
  node.return_state && badge(RETURN_STATES[node.return_state] ?? node.return_state, "warn"),
  node.block && badge(node.block.state === "pending" ? "block pending" : "blocked", "bad"),
  node.worker?.emulated && badge("emulated", "warn"),
  Object.values(node.storage_pools).some((pool) => pool.offline) && badge("pool offline", "bad"),
];
export const sampleAge = ({ sample_age_seconds: age }) => (age === null ? "no sample" : `${duration(age)} ago`);

/** Each pool of whole cards or MIG slices, as `{name, used, total}`. */
export function gpuPools(node) {
  const cards = { name: `${node.gpu_kind} GPUs`.trim(), used: node.gpu_count_used, total: node.gpu_count };
  const slices = ([name, total]) => ({ name: `MIG ${name}`, used: node.mig_profiles_used[name] ?? 0, total });
  return [cards, ...Object.entries(node.mig_profiles).map(slices)].filter(({ used, total }) => used || total);
}

export const gpuUsage = (node) => gpuPools(node).map(({ name, used, total }) => usage(name, "gpus", used, total));

function poolFigures([name, { storage, offline, used_gb: used, limit_gb: limit, total_gb: total, free_gb: free }]) {
  const label = `Pool ${name}${storage ? ` on ${storage}` : ""}${offline ? " (offline)" : ""}`;
  return { label, unit: "disk_gb", used, total: limit, measured: (total ?? NaN) - (free ?? NaN), offline };
}

function resourceBars(node) {
  // A resource that is held but no longer declared has the limit 0.
  const custom = ([label, used]) => ({ label, used, total: node.custom_resources[label] ?? 0 });
  const figures = [
    ...Object.entries(node.storage_pools).map(poolFigures),
    ...gpuPools(node).map((pool) => ({ ...pool, label: pool.name })),
    ...Object.entries(node.hardware_resources).map(([name, sum]) => ({ ...sum, ...resourceStyle(name) })),
    ...Object.entries(node.custom_resources_used).map(custom),
  ];
  const { shown = [], idle = [] } = Object.groupBy(figures, ({ used, offline }) =>
    used || offline ? "shown" : "idle",
  );
  const bar = ({ label, unit, used, total, measured }) => usage(label, unit, used, total, measured);
  return [shown.map(bar), unusedResources("div.stack", idle.map(bar))];
}

/** What the host really has of each resource whose limit is higher, or "". */
export function overcommitted({ metrics, capacity }) {
  const real = (name, value, show) => value > 0 && capacity?.limit[name] > value && show(value);
  return listed([
    real("cpus", metrics.cpu_threads, (threads) => counted(threads, "thread")),
    real("memory_mb", metrics.memory_max, (mib) => `${memory(mib)} of memory`),
    real("disk_gb", metrics.disk_total_gb, (gib) => `${disk(gib)} of disk`),
  ]);
}

export function nodeUsage(node) {
  const { metrics, capacity, ranks_last_until: until } = node;
  if (capacity === null) return el("p.soft", "Accepts instances after its first sample.");
  const diskUsed = (metrics.disk_total_gb ?? NaN) - (metrics.disk_free_gb ?? NaN);
  const measured = {
    memory_mb: metrics.memory_total_instance_actual,
    disk_gb: Math.max(0, diskUsed - (metrics.disk_foreign_gb ?? 0)), // The limit excludes foreign data too.
  };
  const bar = ([name, label]) => usage(label, name, capacity.used[name], capacity.limit[name], measured[name]);
  const realSizes = overcommitted(node);
  return [
    until && el("p.bad", `Creates fail here. The node ranks last until ${new Date(until).toLocaleTimeString()}.`),
    Object.entries({ ...RESOURCES, instances: "Instances" }).map(bar),
    realSizes && el("small", `The limits include overcommit: the host has ${realSizes}.`),
    resourceBars(node),
  ];
}

function nodeCard(node) {
  const header = el("header.row", el("h3", nodeLink(node.name)), nodeBadges(node), el("small.end", sampleAge(node)));
  return el("article.card.node", { key: node.name }, header, nodeUsage(node), loadChart(node.load));
}

/** The nodes come from a `loadReader`. */
export const nodeGrid = (nodes) => el("div.grid", nodes.map(nodeCard));

function matches(node, search) {
  const words = [
    node.name,
    node.state,
    node.scheduling,
    node.ranks_last_until && "creates failing",
    ...node.pressed_for.map((cause) => `${cause} pressure`),
    node.worker?.emulated && "emulated",
    node.region,
  ];
  const text = [...words.filter(Boolean), ...pairTexts(node.labels)].join(" ").toLowerCase();
  return search
    .toLowerCase()
    .split(" ")
    .every((word) => text.includes(word));
}

export function nodesView() {
  const withLoad = loadReader();
  let blocksOfRemoved = [];
  async function load(cursor, { search = "" }) {
    const [page, blocks] = await Promise.all([findNodes(cursor, (node) => matches(node, search)), get("/blocks")]);
    blocksOfRemoved = blocks.items.filter((block) => block.removed);
    return { ...page, items: await withLoad(page.items) };
  }
  return [
    pageHeader("Nodes", null, rebalanceButton()),
    filterBar({ name: "search", label: "Name, label, region or state" }),
    pagedList({
      load,
      draw: (nodes) => [blocksOfRemoved.map(blockNotice), nodeGrid(nodes)],
      none: ["No nodes found. To add one, run ", el("code", "fleet node register NAME"), "."],
    }),
  ];
}
