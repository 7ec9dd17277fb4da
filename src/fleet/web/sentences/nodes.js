// The events of nodes and their hardware, and the corrections that follow from what a node reports.

import { counted, duration } from "../lib/format.js";
import { inPlainWords } from "./decisions.js";
import { because, changes, disk, from, listed, named, on, phrase, to, words } from "./phrases.js";

const TASKS = { evacuate: "evacuation", make_room: "task to make room" };
const task = (kind = "task") => TASKS[kind] ?? words(kind);
const ENDS = { done: "is done", failed: "failed", cancelled: "was cancelled", interrupted: "was interrupted" };
const ended = (state) => ENDS[state] ?? "has ended";
const reasonOf = phrase(": ", inPlainWords);
const PRESSURES = { cpu: "CPU time", memory: "memory" };

const STATES = {
  active: "The node is active",
  missing: "The node is missing",
  error: "The node reports an error",
};

const SCHEDULING = {
  enabled: "The node takes new instances again",
  cordoned: "The node was cordoned, and takes no new instances",
  draining: "The node is being drained",
};

const BLOCKS = {
  pending: "The node is to be put on Ceph's blocklist",
  blocked: "The node is on Ceph's blocklist",
  lifting: "The node is being taken off Ceph's blocklist",
  none: "The node's block has ended",
};
const MAINTENANCE = {
  waiting: "The node waits for a later wave of the maintenance",
  draining: "The node is being emptied for maintenance",
  ready: "The node is empty, and ready for maintenance",
  returning: "The work on the node was reported as done",
  finished: "The node is back from maintenance",
  left_out: "The maintenance leaves the node out",
  skipped: "The maintenance goes on without the node",
};

const DIFFERENCES = {
  no_domain: "is missing",
  no_charge: "is not counted by fleet",
  charged_elsewhere: "is counted on another node",
  unsettled: "has an unfinished move",
  disk_size: "has a disk of another size than fleet has recorded",
  data_disks: "has other disks than fleet has recorded",
  hardware: "has other hardware than fleet has recorded",
  foreign: "is not managed by fleet",
};

const failures = (failed = {}) =>
  because(
    Object.entries(failed)
      .map(([figure, reason]) => `${words(figure)} (${reason})`)
      .join(", "),
  );

const RETURNS = {
  switch_on: "fleet will switch the node on after its evacuation",
  awaited: "fleet waits for the node to come back healthy",
  probation: "The node is healthy, and its probation has begun",
  last_resort: "The node has failed twice, and stays closed except as the last resort",
  opened: "The node has passed its probation",
  ended: "fleet no longer brings the node back",
};

function fencingRequested({ action, automatic }) {
  if (action === "check") return "A test of the fence agent was requested";
  const subject = action === "block" ? "A block of the node in Ceph" : "A power cut of the node";
  return `${subject} was requested${automatic ? ", because it is missing" : ""}`;
}

function fencingEnded({ action, state, power, reason }) {
  if (action === "block" && state === "done") {
    return `The node is being blocked in Ceph, and may still be on${reasonOf(reason)}`;
  }
  const subject = action === "check" ? "The test of the fence agent" : "The fencing";
  return `${subject} ${ended(state)}${phrase(", and the power is ")(power)}${because(reason)}`;
}

function inventoryChanged({ added, changed, gone }) {
  const counts = [added && `${added} added`, changed && `${changed} changed`, gone && `${gone} gone`];
  return `The node's GPUs have changed${because(listed(counts))}`;
}

export const NODES = {
  "node registered": () => "The node was registered",
  "node updated": ({ old, new: now }) => `The node was changed${because(changes(old, now))}`,
  "node removed": () => "The node was removed",
  "node token made": ({ replaced }) => (replaced ? "The node's token was replaced" : "The node got a token"),
  "node token revoked": () => "The node's token was revoked",
  "node state changed": ({ from: before, to: state, by, ...failed }) => {
    const causes = Object.values(failed).join("; ");
    return `${STATES[state] ?? `The node's state changed${from(before)}${to(state)}`}${because(causes)}`;
  },
  "node scheduling changed": ({ to: scheduling }) => SCHEDULING[scheduling] ?? "The node's scheduling has changed",
  "node capacity counted changed": ({ counted: counts }) =>
    `The node's capacity ${counts ? "counts" : "no longer counts"} in the cluster's totals`,
  "node has a second name for a restricted bridge": ({ network, second_name: name }) =>
    `The node has a second name${named(name)} for the bridge of the network${named(network)}`,
  "node ranks last after a failed create": ({ error }) =>
    `A create failed, so the node is chosen last for a while${because(error)}`,
  "node cordoned after failed creates": ({ failures: count, error }) =>
    `The node was cordoned after${named(count)} failed creates${because(error)}`,
  "node waits for a comparison of its domains": () => "The node has to wait until fleet has checked its guests",
  "stale metrics from database for node": ({ sample_age_seconds: seconds }) =>
    `The node has sent no sample${phrase(" for ", duration)(seconds)}`,
  "empty metrics from database for node": ({ failed }) => `The node could measure nothing${failures(failed)}`,
  "refreshing metrics for node failed": ({ failed }) => `The node could not measure some figures${failures(failed)}`,
  "hardware not offered": ({ reason }) => `The node reports a hardware problem${because(reason)}`,
  "node storage offline": ({ reason }) => `The node's storage is offline${because(reason)}`,
  "node storage online": () => "The node's storage is online again",
  "node network broken": ({ reason }) => `The node's network is broken${because(reason)}`,
  "node network repaired": () => "The node's network is repaired",
  "storage pool offline": ({ pool, reason }) => `The pool${named(pool)} is offline${because(reason)}`,
  "storage pool online": ({ pool }) => `The pool${named(pool)} is online`,

  "node under pressure": ({ cause }) => `The node's guests are short of ${PRESSURES[cause] ?? "a resource"}`,
  "node pressure not relieved": ({ detail }) => `No move can relieve the node${because(detail)}`,
  "node pressure ended": ({ cause }) => `The node's guests are no longer short of ${PRESSURES[cause] ?? "a resource"}`,

  "automatic fencing refused": ({ detail }) => `fleet will not fence the node by itself${because(detail)}`,
  "fencing requested": fencingRequested,
  "fencing ended": fencingEnded,
  "node return changed": ({ state, reason }) =>
    `${RETURNS[state] ?? "The node's return has changed"}${reasonOf(reason)}`,
  "node block changed": ({ state, reason }) => `${BLOCKS[state] ?? "The node's block has changed"}${reasonOf(reason)}`,

  "task started": ({ kind, moves }) => `The ${task(kind)} began${moves ? ` with ${counted(moves, "move")}` : ""}`,
  "task ended": ({ kind, state, reason }) => `The ${task(kind)} ${ended(state)}${reasonOf(reason)}`,
  "node maintenance told to proceed": () => "The maintenance was told not to wait for guests that are down",
  "node maintenance changed": ({ to: state, wave, why }) =>
    (MAINTENANCE[state] ?? "The node's state in the maintenance has changed") +
    `${phrase(" (wave ", String, ")")(wave)}${reasonOf(why)}`,

  "domain differs from the ledger": ({ name, node, difference }) =>
    `The guest${named(name)}${on(node)} ${DIFFERENCES[difference] ?? "differs from what fleet has recorded"}`,
  "domain found on a node": ({ node = "a node", previous_node: recorded = node }) =>
    `The guest was found on ${node}${recorded === node ? "" : `, not on ${recorded}`}, and now counts there`,
  "record taken from the domain": () => "The guest had newer settings than the database, which has taken them",
  "outdated work refused": ({ error }) => `An operation was refused${because(error)}`,
  "domain delete requested": ({ name }) => `The deletion of the leftover guest${named(name)} was requested`,
  "instance placement recorded from ground truth": () =>
    "The instance now counts on the node where its guest was found",
  "charge released: the node has no such domain": ({ node = "its node" }) =>
    `The guest is gone from ${node}, so its room was given back`,
  "dropped disk set aside": ({ disk: name }) => `The guest lacks the disk${named(name)}, so its file was set aside`,
  "data disks corrected": ({ reason }) => `The list of disks was corrected to match the guest${because(reason)}`,
  "disk size corrected": ({ disk_gb: gib, previous_disk_gb: previous }) =>
    `The recorded size of the disk was corrected${phrase(" from ", disk)(previous)}${phrase(" to ", disk)(gib)}`,
  "hardware corrected": () => "The recorded cores, huge pages and devices were corrected to match the guest",

  "gpu inventory changed": inventoryChanged,
  "gpus not taken in": ({ reason }) => `The node's report of its GPUs was not accepted${because(reason)}`,
  "gpu moved to another node": ({ gpu, from: source, to: node }) =>
    `The GPU${named(gpu)} moved${from(source)}${to(node)}`,
  "gpus bound to instance": ({ gpu_uuids: uuids = [] }) => `The instance got its GPUs${because(listed(uuids))}`,
  "gpus of an instance corrected": () => "The instance's GPUs were corrected to the number that it is charged for",
  "gpus of an instance cannot be bound": () => "The node has too few free GPUs for the instance",
  "gpus of an instance are not known where its domain is": () => "The node of the guest does not report its GPUs",
  "counted gpus of an instance are bound to cards": () => "The instance's GPUs were matched with cards of its node",
  "counted gpus of an instance match no free cards": () => "The instance's GPUs match no free cards of its node",
  "instance bound to a gpu that is gone": ({ gpu, node }) => `The instance's GPU${named(gpu)} is gone${from(node)}`,
  "instance bound to a gpu that is cut into slices": ({ gpu }) => `The instance's GPU${named(gpu)} was cut into slices`,
  "gpu of an instance is back": ({ gpu, node }) => `The instance's GPU${named(gpu)} is back${on(node)}`,
};
