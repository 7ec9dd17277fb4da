// The events of placements: their results, and the steps of a decision.

import { counted, duration } from "../lib/format.js";
import { inPlainWords, isBareCode, reasonWords, stageWords } from "./decisions.js";
import { abridge, because, from, lacking, named, on, phrase, sizeOf, words } from "./phrases.js";

// A bare code would repeat the sentence that it follows.
const summary = (text) => (isBareCode(text) ? "" : phrase(": ", inPlainWords)(text));
const withSize = phrase(" with ");
const PURPOSES = new Map([
  ["resize", " for the resize"],
  ["migrate", " for the migration"],
  ["evacuate", " for the evacuation"],
]);
const lacks = phrase(": not enough ");

/** A list of nodes may be cut short or hidden, and then has a total. */
const countOf = (payload, list) => payload[`${list}_total`] ?? Object.keys(payload[list] ?? {}).length;

/** Such as "2 nodes (a, b)", or the name of the only one. */
function nodes(payload, list = "candidates") {
  const names = abridge(payload[list] ?? [], countOf(payload, list));
  if (names && countOf(payload, list) === 1) return names;
  return counted(countOf(payload, list), "node") + phrase(" (", String, ")")(names);
}

function drops(payload, stage, list = "dropped") {
  const byReason = Map.groupBy(Object.keys(payload[list] ?? {}), (node) => payload[list][node].reason);
  const counts = payload[`${list}_by_reason`] ?? {};
  const drop = (reason) => {
    const some = nodes({ candidates: byReason.get(reason), candidates_total: counts[reason] });
    return `${some}, because ${reasonWords(stage, reason)}`;
  };
  return [...new Set([...byReason.keys(), ...Object.keys(counts)])].map(drop).join("; ");
}

function atStage(payload, stage) {
  if (payload.overridden)
    return `A preference was set aside${phrase(" that would rule out ")(drops(payload, stage, "would_drop"))}`;
  const dropped = drops(payload, stage);
  return dropped
    ? `Ruled out: ${dropped}`
    : `No node was ruled out ${stageWords(stage).replace(/^(?!by |as )/, "as ")}`;
}

const PAYERS = {
  quota: "the namespace's quota",
  claim: "the namespace's claim",
  cluster: "the capacity outside the claims",
  reserve: "the capacity outside the failure reserve",
};

function turnedDown({ node = "A node", failing_stage: stage, dimensions, ineligible }) {
  if (ineligible) return `${node} could no longer take it: ${words(ineligible)}`;
  if (PAYERS[stage]) return `There was no room in ${PAYERS[stage]}${lacks(lacking(dimensions))}`;
  return `${node} had no room when it was asked${lacks(lacking(dimensions))}`;
}

function placed(payload) {
  const { node, previous_node: previous, reason, waited } = payload;
  if (previous)
    return `${previous} did not create the instance, so it went to ${node ?? "another node"}${because(reason)}`;
  return `The instance was placed${on(node)}${withSize(sizeOf(payload))}${waited ? " after a wait for room" : ""}`;
}

function ranking(payload) {
  if (payload.rank) return `The node was choice ${payload.rank} of ${payload.candidates_total}`;
  return `${nodes(payload)} remained in the ranking`;
}

const leftForLast = (why) => (payload) => `${nodes(payload)} ${why} would be tried last`;

export const SCHEDULING = {
  "started scheduling": () => "The search for a node began",
  "schedule inputs": (payload) => `The request was read${because(sizeOf(payload, "requested_"))}`,
  "schedule forced candidates": (payload) => `The request allowed only ${nodes(payload)}`,
  "schedule initial candidates": (payload) => `The search began with ${nodes(payload)}`,
  "schedule candidate <node> lacks metrics, aborting": ({ lacks_metrics: node }) =>
    `The requested node${named(node)} is unknown or has stopped reporting`,
  "schedule could not read the capacity counters": () => "No node could be chosen, because the database did not answer",
  "schedule at stage <stage>": atStage,
  "schedule has no candidates at stage <stage>, aborting": () => "No node was left",
  "schedule have highest affinity": (payload) =>
    `${nodes(payload)} had the highest affinity${phrase(", with a score of ")(payload.highest_affinity)}`,
  "schedule keeping affinity despite transient load": () =>
    "The nodes with the preferred neighbours are busy just now, but were kept",
  "schedule have lowest cpu load": (payload) => `${nodes(payload)} had the lowest load`,
  "schedule ordered by strategy <name>": (_, strategy) => `The strategy ${strategy} put the nodes in order`,
  "schedule final candidates": ranking,
  "schedule candidates over the load target left for last": leftForLast("with a high load"),
  "schedule candidates on which creates failed left for last": leftForLast("on which creates had failed"),
  "schedule candidates under pressure left for last": leftForLast("under pressure"),
  "schedule candidate skipped, its ledger row was locked": ({ node = "A node" }) =>
    `${node} was passed over, because another placement was using it`,
  "schedule candidate skipped, a placement rule was broken meanwhile": ({ node = "A node" }) =>
    `${node} was passed over, because a rule no longer held there`,
  "schedule candidate admitted": ({ node = "The node" }) => `${node} took the instance`,
  "schedule events are not kept any more": () => "The steps of this decision are no longer kept",
  "instance placement denied": turnedDown,
  "schedule candidate refused by capacity guard": turnedDown,
  "no candidate admitted and some refused on demand alone, waiving demand guard": ({ node }) =>
    `All nodes that fit are busy; ${node ? `${node} was chosen anyway` : "they were tried anyway"}`,
  "schedule failed, every candidate refused by capacity guard": ({ message }) =>
    `The request was refused at the final check for room${summary(message)}`,
  "schedule failed, insufficient resources": ({ message, reason }) =>
    `No node had room${PURPOSES.get(reason) ?? ""}${summary(message)}`,
  "schedule failed, affinity unsatisfiable": ({ message }) => `No node had the required neighbours${summary(message)}`,
  "schedule failed, affinity unsatisfied": ({ message }) => `No node satisfied the rules${summary(message)}`,
  "schedule failed, node not found": ({ message }) => `The requested node was not found${summary(message)}`,
  "schedule failed, no eligible node": ({ message }) => `No node could take the instance${summary(message)}`,
  "schedule failed, no candidate admitted in time": () => "No node was chosen in time, because of other placements",

  "instance placed": placed,
  "instance move begun": ({ node = "A node", from_node: source }) => `${node} was chosen for the move${from(source)}`,
  "instance resized where it is": ({ node = "Its node" }) => `${node} has room for the new size`,
  "instance move settled": () => "The room on the former node was given back",
  "instance move aborted": ({ reason }) =>
    `The move was given up, and the instance stays on its node${because(reason)}`,
  "instance waits for capacity": ({ seconds, reason }) =>
    `The instance waits for room${phrase(" for up to ", duration)(seconds)}${summary(reason)}`,
  "instance wait for capacity expired": ({ reason }) => `The instance gave up waiting for room${summary(reason)}`,
  "instance placed without capacity guard": ({ node = "its node" }) =>
    `The instance was placed without a check for room, because ${node} has no limits yet`,
  "instance placement write failed": ({ node, error }) => `The placement${on(node)} was not stored${because(error)}`,
  "instance placement release failed": ({ node, error }) => `The room${on(node)} was not given back${because(error)}`,
  "instance placement released": (payload) => `Its room${on(payload.node)} was given back${because(sizeOf(payload))}`,
  "placement rules overridden by a named destination": () => "The requested destination breaks the instance's rules",
  "placement recorded despite exceeding capacity guard": ({ node = "its node", dimensions }) =>
    `A guest that was found on ${node} takes the node over its limit${phrase(" of ")(lacking(dimensions))}`,
  "placement admitted over namespace capacity claim": ({ node, claim_dimensions: dimensions }) =>
    `The placement${on(node)} takes the namespace over its claim${phrase(" of ")(lacking(dimensions))}`,
  "instance could not restart after the loss of its node": ({ node = "its node" }) =>
    `If ${node} fails, no other node has room to restart the instance`,
  "replica would wait after the loss of its node": () =>
    "If its node fails, the instance or a sibling waits, because siblings hold all other nodes",
  "instance breaks a constraint of a neighbour": ({ name = "another instance", cause = "arrival" }) =>
    `The instance's ${cause} broke a rule of ${name}`,
  "constraint broken by a neighbour": ({ name = "another instance", cause = "arrival" }) =>
    `The ${cause} of ${name} broke a rule of the instance`,
  "deprecated weighted affinity specification accepted": () =>
    "The affinity uses weights, which are deprecated; they were read as preferences",
  "fork forced past the capacity guard": () => "An admin forced the fork, without a check for room",
};

/** The steps that every placement has, and those that another event repeats. */
const ROUTINE = new Set([
  "started scheduling",
  "schedule inputs",
  "instance placement denied",
  "instance resized where it is",
  "instance move settled",
  "instance placement released",
]);

export function isRoutineStep({ message, payload }) {
  if (message.startsWith("schedule at stage ")) return !countOf(payload, "dropped") && !countOf(payload, "would_drop");
  if (message === "schedule have highest affinity") return !countOf(payload, "requested_affinity");
  return ROUTINE.has(message);
}
