// The events of the cluster, and of namespaces with their keys and claims.

import { counted, duration } from "../lib/format.js";
import { because, changes, from, named, phrase, sizeOf, to } from "./phrases.js";

const forLimits = (payload) => phrase(" for ")(sizeOf(payload, "limit_"));
const newNode = ({ node }) => `The new node${named(node)}`;

function settingChanged({ key = "A setting", old, new: value, new_is_default: isReset }) {
  return isReset
    ? `${key} was reset${from(old)} to its default${named(value)}`
    : `${key} was changed${from(old)}${to(value)}`;
}

function keyCreated({ key, read_only: isReadOnly, lifetime_seconds: seconds }) {
  const kind = isReadOnly ? "read-only key" : "key";
  return `The ${kind}${named(key)} was created${phrase(", and lasts ", duration)(seconds)}`;
}

function conditionMuted({ condition, seconds }) {
  const what = seconds === 0 ? "unmuted" : `muted${phrase(" for ", duration)(seconds)}`;
  return `The condition${named(condition)} was ${what}`;
}

function passEnded({ nodes, corrections }) {
  const checked = nodes === undefined ? "the nodes" : counted(nodes, "node");
  return `The reconciler checked ${checked}${corrections ? `, and corrected ${counted(corrections, "counter")}` : ""}`;
}

export const CLUSTER = {
  "configuration changed": settingChanged,
  "condition muted": conditionMuted,
  "image added": ({ image }) => `The image${named(image)} was added`,
  "leftover purge requested": ({ path }) => `The purge of the leftover${named(path)} was requested`,
  "leftover purged": ({ path }) => `The leftover${named(path)} was purged`,
  "image removed": ({ image }) => `The image${named(image)} was removed`,

  "namespace created": () => "The namespace was created",
  "namespace ceilings changed": () => "The ceilings for its new guests were changed",
  "namespace deleted": () => "The namespace was deleted",
  "namespace quota set": ({ before, after }) => `The quota was set${because(changes(before, after))}`,
  "namespace quota removed": () => "The quota was removed",
  "snapshot policy set": ({ before }) => `The snapshot policy was ${before ? "changed" : "set"}`,
  "snapshot policy removed": () => "The snapshot policy was removed",
  "key created": keyCreated,
  "key rotated": ({ key, grace_seconds: seconds }) =>
    `The key${named(key)} got a new secret${seconds ? `; the former one works for another ${duration(seconds)}` : ""}`,
  "key replaced": ({ key }) => `The key${named(key)} was replaced`,
  "key deleted": ({ key }) => `The key${named(key)} was deleted`,
  "expired key removed": ({ key }) => `The expired key${named(key)} was removed`,
  "too many failed authentications": ({ budget, failures, window_seconds: seconds }) => {
    const subject = budget === "tokens" ? "Invalid tokens" : "Sign-ins";
    return `${subject} are held back after${named(failures)} failed attempts${phrase(" within ", duration)(seconds)}`;
  },

  "create namespace claim request from REST API": (payload) => `A claim${forLimits(payload)} was requested`,
  "delete namespace claim request from REST API": () => "The deletion of a claim was requested",
  "db record created": (payload) => `The claim${forLimits(payload)} was granted`,
  "namespace claim changed": ({ old, new: now }) => `The claim was changed${because(changes(old, now))}`,
  "namespace claim deleted, capacity returned": () =>
    "The claim was deleted, and its capacity went back to the cluster",
  "namespace claim expired, usage folded": () => "The claim expired, and its instances now count against the cluster",
  "charges given to the namespace claim": ({ charges }) =>
    `The claim now covers ${charges ? counted(charges, "existing instance") : "the existing instances"}`,

  "node spawn requested": (payload) => `A new node was ordered${phrase(" for a request of ")(sizeOf(payload))}`,
  "node spawn running": (payload) => `${newNode(payload)} is being set up`,
  "node spawn booting": (payload) => `${newNode(payload)} is booting`,
  "node spawn ready": (payload) => `${newNode(payload)} is ready`,
  "node spawn cancelled": ({ error }) => `The order for a new node was cancelled${because(error)}`,
  "node spawn failed": ({ error }) => `The order for a new node failed${because(error)}`,
  "failed node spawns cleared": () => "The failed orders for new nodes were cleared",

  "pass complete": passEnded,
  "reconcile pass ended": passEnded,
  "reconcile pass failed": ({ error }) => `The reconciler could not finish its check${because(error)}`,
  "node drifted": ({ node = "a node" }) => `The counters of ${node} differed from the sum of its instances`,
  "capacity counter corrected": ({ row, figure, old, new: value }) =>
    `The counter${named(figure)}${phrase(" of ")(row)} was corrected${from(old)}${to(value)}`,
  "capacity counter clamped at zero": ({ counter }) =>
    `The counter${named(counter)} held less than the instance gave back, and was set to zero`,
  "two instances have the same address": ({ address, network }) =>
    `Two instances share the address${named(address)}${phrase(" in the network ")(network)}`,
  "network created": ({ name }) => `The network${named(name)} was created`,
  "network updated": ({ name }) => `The network${named(name)} was updated`,
  "network deleted": ({ name }) => `The network${named(name)} was deleted`,
  "database restored": ({ ended }) =>
    `The database was restored from a backup${ended ? `, which ended ${counted(ended, "operation")}` : ""}`,
  "database started without a member": () =>
    "The database started without one of its members, so changes of the last seconds before may be lost",
  "deleted instances will be removed": ({ starts_in_days: days }) =>
    `The records of long deleted instances will be removed${days ? ` in ${counted(days, "day")}` : ""}`,
  "queue server evicts keys": ({ policy }) =>
    `Redis may drop queued work, because its eviction policy${named(policy)} is not noeviction`,
};
