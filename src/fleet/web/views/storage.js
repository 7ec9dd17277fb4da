// The storage pools of the nodes, and the leftovers in them.

import { mayPurge, purgeButton } from "../actions/leftover.js";
import { get, request } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { fileSize, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { words } from "../sentences/phrases.js";
import { pagedList } from "../ui/list.js";
import {
  badge,
  empty,
  instanceLink,
  manualLink,
  nodeLink,
  notice,
  pageHeader,
  section,
  table,
  usage,
  when,
} from "../ui/widgets.js";

const NODES_PER_PAGE = 100;
// Each search reads the pools of all nodes, and waits for the silent ones.
const SEARCH = { everySeconds: 120, timeoutMs: 60_000 };
const ORIGINS = new Map([
  ["evacuation", "A disk that an evacuation replaced"],
  ["dropped_disk", "A data disk that its guest lacked"],
  ["disk_move", "A copy from an interrupted move of a disk"],
  ["adopted_disk", "A disk of a deleted adopted guest"],
  ["old_copy", "Files from an earlier stay or an unfinished move"],
  ["undeletable", "Files that could not be deleted"],
  ["set_aside", "Files that were set aside"],
  ["unfinished_purge", "The rest of an interrupted purge"],
  ["unfinished_restore", "The disks of an unfinished restore"],
  ["deleted_instance", "The disks of a deleted instance"],
  ["lost_instance", "The disks of a lost instance"],
  ["unknown_instance", "The disks of an unknown instance"],
  ["unknown_disk", "An unknown disk"],
  ["unknown_image", "An uploaded file that no image has"],
  ["unknown_snapshot", "An unknown snapshot"],
]);

const defaultPool = ({ capacity, metrics }) => ({
  storage: capacity.storage,
  used_gb: capacity.used.disk_gb,
  limit_gb: capacity.limit.disk_gb,
  total_gb: metrics.disk_total_gb ?? null,
  free_gb: metrics.disk_free_gb ?? null,
  offline: metrics.storage_offline,
});

/** Each pool of the node, as that node sees it. */
const sightsOf = (node) =>
  Object.entries({ default: defaultPool(node), ...node.storage_pools }).map(([name, figures]) => ({
    ...figures,
    name,
    node: node.name,
    trouble: node.state === "missing" ? "the node is missing" : figures.offline,
  }));

/** A shared pool is one row, with the figures of a node that reaches it. Shared pools come first. */
function poolsOf(nodes) {
  const sights = nodes.filter((node) => node.capacity).flatMap(sightsOf);
  const placeOf = ({ name, storage, node }) => (storage ? `${name}@${storage}` : `${node}:${name}`);
  const byPlace = Map.groupBy(sights, placeOf);
  const pools = [...byPlace].map(([key, all]) => ({ ...(all.find(({ trouble }) => !trouble) ?? all[0]), key, all }));
  return [...pools.filter(({ storage }) => storage), ...pools.filter(({ storage }) => !storage)];
}

function poolState({ all }) {
  const troubled = all.filter(({ trouble }) => trouble);
  if (!troubled.length) return badge("online", "good");
  return [
    troubled.length < all.length ? badge("partly offline", "warn") : badge("offline", "bad"),
    troubled.map(({ node, trouble }) => el("small", `${node}: ${trouble}`)),
  ];
}

function occupied({ total_gb: total, free_gb: free }) {
  return total === null || free === null ? el("small", "unknown") : usage("", "disk_gb", total - free, total);
}

const nodeLinks = (names) => el("div.row", names.map(nodeLink));

const poolTable = (pools, newDisksPool) =>
  table(pools, (pool) => pool.key, {
    Pool: ({ name, storage }) => [
      el("b", name),
      el("small", storage ? `shared as ${storage}` : "local", name === newDisksPool && ", gets new disks"),
    ],
    Nodes: ({ all }) => nodeLinks(all.map(({ node }) => node)),
    State: poolState,
    Committed: (pool) => usage("", "disk_gb", pool.used_gb, pool.limit_gb),
    Occupied: occupied,
  });

function poolList() {
  let newDisksPool;
  async function load(cursor) {
    const [nodes, names] = await Promise.all([get("/nodes", { limit: NODES_PER_PAGE, cursor }), get("/storage-pools")]);
    newDisksPool = names.items.find((pool) => pool.gets_new_disks)?.name;
    return { ...nodes, items: poolsOf(nodes.items) };
  }
  const draw = (pools) => poolTable(pools, newDisksPool);
  return pagedList({ seconds: 10, load, draw, none: "No node has reported a pool yet." });
}

function place({ pool, storage, nodes }, controlHost) {
  if (pool === null) return [controlHost, el("small", "control host")];
  return storage ? [pool, el("small", `shared as ${storage}`)] : [nodeLinks(nodes), el("small", `pool ${pool}`)];
}

const leftoverTable = (leftovers, controlHost) =>
  table(leftovers, (leftover) => leftover.id, {
    Leftover: ({ origin, path, in_use: inUse }) => [
      ORIGINS.get(origin) ?? words(origin),
      el("small", el("code", path)),
      inUse && el("small.warn", sentence(`In use: ${inUse}`)),
    ],
    Instance: ({ instance_uuid: uuid, instance_name: name, namespace }) =>
      name && instanceLink(uuid, `${namespace}/${name}`),
    Where: (leftover) => place(leftover, controlHost),
    Size: (leftover) => fileSize(leftover.size_bytes),
    Changed: (leftover) => when(leftover.changed_at),
    Action: mayPurge() && ((leftover) => !leftover.in_use && purgeButton(leftover)),
  });

async function leftoverList() {
  const answer = await request("GET", "/storage/leftovers", undefined, {}, SEARCH.timeoutMs);
  const unread = Object.entries(answer.unanswered);
  const none = empty(unread.length ? "No leftovers in the other places." : "No leftovers.");
  return el(
    "div.stack",
    unread.map(([where, reason]) => notice("warn", sentence(`Could not search ${where}: ${reason}`))),
    answer.items.length ? leftoverTable(answer.items, answer.control_host) : none,
  );
}

export const storageView = () => [
  pageHeader("Storage"),
  section("Pools", [
    el("p.soft.lead", "Committed: the sizes of the guests' disks, against the limit. Occupied: all data in the pool."),
    poolList(),
  ]),
  section(
    "Leftovers",
    [
      el("p.soft.lead", "fleet keeps files that no instance uses, because they may be the only copy of some data."),
      live(leftoverList, { seconds: SEARCH.everySeconds }),
    ],
    manualLink("How to save their data", "operator/leftovers.md"),
  ),
];
