// One node, with its cells, load, tasks, fencings, GPUs, instances and events.

import { nodeActions } from "../actions/maintenance.js";
import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { amount, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { blockNotice } from "../ui/blocks.js";
import { cellMap } from "../ui/cells.js";
import { eventList } from "../ui/events.js";
import { fencingTable } from "../ui/fencing.js";
import { cpuUseReader } from "../ui/guest-load.js";
import { pagedList } from "../ui/list.js";
import { nodeLoad } from "../ui/load.js";
import { taskTable } from "../ui/task.js";
import { chips, facts, link, notice, pageHeader, section } from "../ui/widgets.js";
import { gpuUnitTable, instanceNames } from "./gpus.js";
import { instanceTable } from "./instances.js";
import { nodeBadges, nodeUsage, sampleAge } from "./nodes.js";

const details = (node) =>
  facts({
    Labels: chips(node.labels, (search) => link(search, "nodes", { search })),
    Region: node.region,
    Architecture: node.arch,
    Backend: node.backend,
    Storage: node.capacity?.storage ?? "local",
    Swap: amount(node.metrics.memory_swap_mb, "memory_mb"),
    "Saved by KSM": amount(node.metrics.memory_ksm_saved_mb, "memory_mb"),
    "Memory shortfall": amount(node.memory_shortfall_mb, "memory_mb"),
    Networks: node.worker?.networks.join(", "),
    Worker: node.worker?.version,
    Features: node.worker?.features.join(", "),
    "Last sample": sampleAge(node),
    "Not measured": Object.entries(node.failed_collectors).map((failure) => el("p.bad", failure.join(": "))),
  });

function instanceList(node) {
  const withCpuUse = cpuUseReader();
  return pagedList({
    load: (cursor) => get("/instances", { node, limit: 10, cursor }),
    draw: (instances) => instanceTable(withCpuUse(instances)),
    none: "No instances.",
  });
}

export const nodeView = (name) =>
  live(async () => {
    const latest = (path) => get(path, { node: name, limit: 3 });
    const [node, tasks, fencings] = await Promise.all([get(`/nodes/${name}`), latest("/tasks"), latest("/fencings")]);
    const units = [...node.gpus, ...node.mig_instances];
    const holders = await instanceNames(units.map((unit) => unit.bound_to));
    const hasHardware = node.hardware?.cells.length > 0 || node.hardware?.locked_memory;
    return [
      pageHeader(node.name, nodeBadges(node), nodeActions(node)),
      node.state === "missing" &&
        notice("bad", "The node sends no samples. If it is dead, fence it, then evacuate it."),
      node.block && blockNotice(node.block),
      node.worker?.emulated &&
        notice(
          "warn",
          "This node has no KVM, so its guests are emulated and many times slower. ",
          el("code", "fleet node check"),
          " on it says why.",
        ),
      node.memory_shortfall_mb > 0 &&
        notice(
          "warn",
          "The committed memory exceeds physical memory, swap and KSM's savings by ",
          amount(node.memory_shortfall_mb, "memory_mb"),
          ". If the guests use all of theirs, the kernel kills some.",
        ),
      Object.entries(node.storage_pools).map(
        ([pool, { offline }]) => offline && notice("bad", sentence(`Pool ${pool} is offline: ${offline}`)),
      ),
      node.hardware?.problems.map((problem) => notice("warn", sentence(problem))),
      el(
        "div.columns",
        section("Capacity", el("div.card.stack", nodeUsage(node))),
        section("Details", el("div.card", details(node))),
      ),
      hasHardware && section("Hardware", cellMap(node.hardware)),
      nodeLoad(node),
      tasks.items.length > 0 && section("Tasks", taskTable(tasks.items), link("All tasks", "tasks", { node: name })),
      fencings.items.length > 0 && section("Fencings", fencingTable(fencings.items)),
      units.length > 0 && section("GPUs", gpuUnitTable(units, holders)),
      section("Instances", instanceList(name)),
      section("Events", eventList(`/nodes/${name}`)),
    ];
  });
