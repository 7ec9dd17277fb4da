// The dialogs that change an instance in place.

import { get, may, request, session } from "../lib/api.js";
import { changedKeys, differs, expecting, unlessEmpty } from "../lib/changes.js";
import { el } from "../lib/dom.js";
import { FLAG, JSON_VALUE, NOTES, PAIRS, RESTART } from "../lib/types.js";
import { ifWarned, openEdit } from "../ui/dialog.js";
import { grouped } from "../ui/field.js";
import { ruleFields } from "../ui/rule-field.js";
import { button, warningsOf } from "../ui/widgets.js";
import { refusalOf } from "./offer.js";
import { changedRates, rateFields } from "./rates.js";
import { scheduleFields } from "./schedule.js";
import { shutdownField } from "./shutdown.js";
import {
  VIRTUAL_HARDWARE_NOUNS,
  changeableVirtualHardwareFields,
  changedVirtualHardware,
  changedReset,
} from "./virtual-hardware.js";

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
  ...VIRTUAL_HARDWARE_NOUNS,
};

const FORCE = { name: "force", label: "Force it if it breaks a constraint", type: FLAG };

// A dialog sends only what the user has changed, so that the changes of others since it opened stay.
const replaced = (old, value) => (differs(old, value) ? (value ?? null) : undefined);

/** The preview and the submission of a dialog. `bodyOf` turns what was typed into the update. */
function sender(instance, bodyOf) {
  const path = `/instances/${instance.uuid}`;
  const send = (typed, more) => request("PATCH", path, { ...expecting(instance, bodyOf(typed)), ...more });
  return {
    async preview(typed) {
      const answer = await send(typed, { dry_run: true });
      const changed = answer.changed.map((name) => LABELS[name] ?? name).join(", ");
      return [el("p", changed ? `This changes its ${changed}.` : "Nothing has changed yet."), warningsOf(answer)];
    },
    run: async (typed) => ifWarned("The instance was updated.", await send(typed)),
  };
}

const constraintsOf = (instance) => ({
  placement: { node: instance.placement.node ?? undefined, labels: instance.placement.labels },
  placement_rules: unlessEmpty(instance.placement_rules),
  affinity: unlessEmpty(instance.affinity),
});

function constraintFields(instance) {
  const constraints = constraintsOf(instance);
  const { node, labels } = constraints.placement;
  return [
    ...ruleFields(constraints),
    {
      name: "placement.node",
      label: "Pin",
      value: node,
      placeholder: "none",
      suggest: session.admin ? "/nodes" : [instance.node].filter(Boolean),
      hint: "A drain or a rebalance does not move a pinned instance.",
    },
    { name: "placement.labels", label: "Node labels", type: PAIRS, value: labels, hint: "One key=value per line." },
  ];
}

function changedConstraints(instance, after) {
  const before = constraintsOf(instance);
  return {
    placement: {
      node: replaced(before.placement.node, after.placement?.node),
      labels: changedKeys(before.placement.labels, after.placement?.labels),
    },
    placement_rules: replaced(before.placement_rules, after.placement_rules),
    affinity: replaced(before.affinity, after.affinity),
    force: after.force,
  };
}

function changedSettings(before, after) {
  const number = (name) => (differs(before[name], after[name]) ? (after[name] ?? 0) : undefined);
  const isObject = (value = {}) => value?.constructor === Object;
  return {
    name: replaced(before.name, after.name),
    tags: changedKeys(before.tags, after.tags),
    metadata: isObject(after.metadata) ? changedKeys(before.metadata, after.metadata) : after.metadata,
    protected: differs(before.protected, after.protected) ? Boolean(after.protected) : undefined,
    restart: differs(before.restart, after.restart) ? (after.restart ?? "no") : undefined,
    shutdown_seconds: number("shutdown_seconds"),
    snapshot_every_seconds: number("snapshot_every_seconds"),
    snapshot_keep: number("snapshot_keep"),
    snapshot_policy: differs(before.snapshot_policy, after.snapshot_policy)
      ? (after.snapshot_policy ?? "on")
      : undefined,
  };
}

/** The instance's values, as the form reads them back. */
function settingsOf(instance) {
  const { affinity, ...metadata } = instance.metadata;
  // The field has one tag per line, so it leaves out the others, and they stay as they are.
  const tags = Object.fromEntries(Object.entries(instance.tags).filter((pair) => !/[\r\n]/.test(pair.join())));
  const maySchedule = !refusalOf(instance, "schedule_snapshots");
  return {
    name: instance.name,
    tags,
    metadata: unlessEmpty(metadata),
    protected: instance.protected || undefined,
    restart: instance.restart === "no" ? undefined : instance.restart,
    shutdown_seconds: instance.external ? undefined : instance.shutdown_seconds,
    snapshot_every_seconds: instance.snapshot_every_seconds || undefined,
    snapshot_keep: instance.snapshot_every_seconds ? instance.snapshot_keep : undefined,
    snapshot_policy: maySchedule && instance.snapshot_policy === "off" ? "off" : undefined,
  };
}

export function update(instance) {
  const before = settingsOf(instance);
  const maySchedule = !refusalOf(instance, "schedule_snapshots");
  const setsRates = session.admin && !instance.external;
  const powerFields = [
    shutdownField({ value: before.shutdown_seconds, required: true }),
    { name: "restart", label: "Restart on failure", type: RESTART, value: before.restart },
  ];
  return {
    intro: "The guest is neither restarted nor moved.",
    fields: [
      { name: "name", label: "Name", value: before.name, required: true },
      ...(maySchedule ? scheduleFields(before) : []),
      {
        name: "protected",
        label: "Protect from deletion, rebuild and restore",
        type: FLAG,
        value: instance.protected,
        hint: instance.protected_by === "admin" ? "Only the admin can lift this protection." : undefined,
      },
      { name: "tags", label: "Tags", type: PAIRS, value: before.tags, hint: "Such as prod, role=db." },
      ...grouped("Shutdown and restart", instance.external ? [] : powerFields),
      ...grouped("Placement", [...constraintFields(instance), FORCE]),
      ...grouped("Virtual hardware", changeableVirtualHardwareFields(instance)),
      ...grouped("Rate limits", setsRates ? rateFields(instance) : []),
      { name: "metadata", label: "Metadata", type: JSON_VALUE, value: before.metadata, group: "Metadata as JSON" },
    ],
    ...sender(instance, (typed) => ({
      ...changedSettings(settingsOf(instance), typed),
      ...changedConstraints(instance, typed),
      ...(setsRates && changedRates(instance, typed)),
      virtual_hardware: changedVirtualHardware(instance, typed),
      reset_variables: changedReset(instance, typed),
    })),
  };
}

export const editInstance = (instance, dialog) => openEdit(instance, () => get(`/instances/${instance.uuid}`), dialog);

function updateButton(instance, text, dialog, kind) {
  if (!may("PATCH /instances/{uuid}") || ["deleting", "deleted"].includes(instance.state)) return null;
  return button(text, () => editInstance(instance, (seen) => ({ confirm: "Save", ...dialog(seen) })), kind);
}

const changeRules = (instance) => ({
  title: `Rules of ${instance.name}`,
  intro: "They apply whenever fleet moves the instance. It is not moved now.",
  fields: [...constraintFields(instance), FORCE],
  ...sender(instance, (typed) => changedConstraints(instance, typed)),
});

const editNotes = (instance) => ({
  title: `Notes on ${instance.name}`,
  fields: [{ name: "notes", label: "Notes", type: NOTES, value: instance.notes }],
  // A text area turns each end of a line into \n.
  ...sender(instance, ({ notes = "" }) => ({ notes: replaced(instance.notes.replace(/\r\n?/g, "\n"), notes) })),
});

export const placementButton = (instance) => updateButton(instance, "Change rules", changeRules);
export const notesButton = (instance) => updateButton(instance, "Edit notes", editNotes, "plain");
