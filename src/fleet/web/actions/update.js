// The dialog that changes an instance in place.

import { request, session } from "../lib/api.js";
import { changedKeys, differs, unlessEmpty } from "../lib/changes.js";
import { el } from "../lib/dom.js";
import { FLAG, JSON_VALUE, PAIRS, RESTART } from "../lib/types.js";
import { ifWarned } from "../ui/dialog.js";
import { warningsOf } from "../ui/widgets.js";
import { refusalOf } from "./offer.js";
import { changedRates, rateFields } from "./rates.js";
import { scheduleFields } from "./schedule.js";
import { shutdownField } from "./shutdown.js";
import { HARDWARE_NOUNS, changeableHardwareFields, changedHardware, changedReset } from "./virtual-hardware.js";

const LABELS = {
  "placement.node": "pin",
  "placement.labels": "node labels",
  placement_rules: "rules",
  disk_iops: "disk IOPS",
  disk_rate_mb: "disk rate",
  network_rate_mb: "network rate",
  protected: "protection",
  restart: "restart policy",
  shutdown_seconds: "shutdown timeout",
  snapshot_every_seconds: "snapshot interval",
  snapshot_keep: "number of snapshots to keep",
  snapshot_policy: "use of the snapshot policy",
  variables_reset: "UEFI variables",
  ...HARDWARE_NOUNS,
};

/** Send only what the user has changed, so that the changes of others since the dialog opened stay. */
function changes(before, after) {
  const replaced = (old, value) => (differs(old, value) ? (value ?? null) : undefined);
  const number = (name) => (differs(before[name], after[name]) ? (after[name] ?? 0) : undefined);
  const isObject = (value = {}) => value?.constructor === Object;
  return {
    name: replaced(before.name, after.name),
    tags: changedKeys(before.tags, after.tags),
    metadata: isObject(after.metadata) ? changedKeys(before.metadata, after.metadata) : after.metadata,
    placement: {
      node: replaced(before.placement.node, after.placement?.node),
      labels: changedKeys(before.placement.labels, after.placement?.labels),
    },
    placement_rules: replaced(before.placement_rules, after.placement_rules),
    affinity: replaced(before.affinity, after.affinity),
    protected: differs(before.protected, after.protected) ? Boolean(after.protected) : undefined,
    restart: differs(before.restart, after.restart) ? (after.restart ?? "no") : undefined,
    shutdown_seconds: number("shutdown_seconds"),
    snapshot_every_seconds: number("snapshot_every_seconds"),
    snapshot_keep: number("snapshot_keep"),
    snapshot_policy: differs(before.snapshot_policy, after.snapshot_policy)
      ? (after.snapshot_policy ?? "on")
      : undefined,
    force: after.force,
  };
}

export function update(instance) {
  const { affinity, ...metadata } = instance.metadata;
  // The field has one tag per line, so it leaves out the others, and they stay as they are.
  const tags = Object.fromEntries(Object.entries(instance.tags).filter((pair) => !/[\r\n]/.test(pair.join())));
  const maySchedule = !refusalOf(instance, "schedule_snapshots");
  const before = {
    name: instance.name,
    tags,
    metadata: unlessEmpty(metadata),
    placement: { node: instance.placement.node ?? undefined, labels: instance.placement.labels },
    placement_rules: unlessEmpty(instance.placement_rules),
    affinity: unlessEmpty(affinity),
    protected: instance.protected || undefined,
    restart: instance.restart === "no" ? undefined : instance.restart,
    shutdown_seconds: instance.external ? undefined : instance.shutdown_seconds,
    snapshot_every_seconds: instance.snapshot_every_seconds || undefined,
    snapshot_keep: instance.snapshot_every_seconds ? instance.snapshot_keep : undefined,
    snapshot_policy: maySchedule && instance.snapshot_policy === "off" ? "off" : undefined,
  };
  const setsRates = session.admin && !instance.external;
  const send = (body, more) =>
    request("PATCH", `/instances/${instance.uuid}`, {
      ...changes(before, body),
      ...(setsRates && changedRates(instance, body)),
      virtual_hardware: changedHardware(instance, body),
      reset_variables: changedReset(instance, body),
      ...more,
    });
  return {
    intro: "The guest is neither restarted nor moved.",
    fields: [
      { name: "name", label: "Name", value: before.name, required: true },
      {
        name: "placement.node",
        label: "Pin",
        value: before.placement.node,
        placeholder: "none",
        suggest: session.admin ? "/nodes" : [instance.node].filter(Boolean),
      },
      { name: "tags", label: "Tags", type: PAIRS, value: tags, hint: "One key or key=value per line." },
      { name: "placement.labels", label: "Node labels", type: PAIRS, value: before.placement.labels },
      { name: "placement_rules", label: "Rules", type: JSON_VALUE, value: before.placement_rules },
      { name: "affinity", label: "Affinity", type: JSON_VALUE, value: before.affinity },
      { name: "metadata", label: "Metadata", type: JSON_VALUE, value: before.metadata },
      ...(maySchedule ? scheduleFields(before) : []),
      !instance.external && shutdownField({ value: before.shutdown_seconds, required: true }),
      ...(setsRates ? rateFields(instance) : []),
      ...changeableHardwareFields(instance),
      { name: "protected", label: "Protect from deletion, rebuild and restore", type: FLAG, value: instance.protected },
      !instance.external && { name: "restart", label: "Restart on failure", type: RESTART, value: before.restart },
      { name: "force", label: "Force it if it breaks a constraint", type: FLAG },
    ],
    async preview(body) {
      const answer = await send(body, { dry_run: true });
      const changed = answer.changed.map((name) => LABELS[name] ?? name).join(", ");
      return [el("p", changed ? `This changes its ${changed}.` : "Nothing has changed yet."), warningsOf(answer)];
    },
    async run(body) {
      const answer = await send(body);
      return ifWarned("The instance was updated.", answer);
    },
  };
}
