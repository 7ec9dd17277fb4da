// What a user can do with an instance.

import { may, post, queryString, session } from "../lib/api.js";
import { changedKeys, differs, expecting, unlessEmpty } from "../lib/changes.js";
import { el } from "../lib/dom.js";
import { counted, duration, heading, size } from "../lib/format.js";
import { bootImageNames } from "../lib/images.js";
import { AMOUNTS, DISK, FLAG, INTEGER, MEMORY, RATE, SSH_KEYS } from "../lib/types.js";
import { listed } from "../sentences/phrases.js";
import { goToCreated, openAction } from "../ui/dialog.js";
import { grouped } from "../ui/field.js";
import { followOperation } from "../ui/operation.js";
import { notice, qualifiedName, warningsOf } from "../ui/widgets.js";
import { NO_HARDWARE, hardwareFields } from "./hardware.js";
import { actionButton } from "./offer.js";
import { previewPlacement, remedies } from "./placement.js";
import { shutdownField } from "./shutdown.js";
import { editInstance, update } from "./update.js";

const MEMORY_STEP_MB = 128;
const TPM_MISSING =
  "The state of its TPM is missing. Restore a snapshot that has it. " +
  "A new TPM has none of its secrets, so an encrypted disk then needs its recovery key.";
const TPM_NEEDS_OWNER = "The state of its TPM is missing. Ask an owner to restore a snapshot that has it.";

const mayRepairTpm = () => may("POST /instances/{uuid}/restore");

const start = ({ node, state, tpm_missing: tpmMissing }) => ({
  fields: tpmMissing && mayRepairTpm() ? [{ name: "new_tpm", label: "Make a new TPM", type: FLAG }] : [],
  preview: () => [
    tpmMissing && notice("warn", mayRepairTpm() ? TPM_MISSING : TPM_NEEDS_OWNER),
    el("p", `The guest ${state === "sleeping" ? "wakes" : "boots"} on ${node}, where its capacity is reserved.`),
  ],
});

const resume = ({ uuid, node }) => ({
  preview: () => el("p", `The guest continues on ${node}.`),
  request: () => ["POST", `/instances/${uuid}/start`],
  done: (answer) => followOperation(answer, { kind: "resume" }),
});

const stop = ({ node, shutdown_seconds: ownSeconds }) => ({
  fields: [{ name: "force", label: "Cut the power at once", type: FLAG }, shutdownField({ placeholder: "its own" })],
  preview: ({ force, shutdown_seconds: seconds = ownSeconds }) => [
    force
      ? notice("warn", "The guest loses what it has not saved.")
      : el("p", `The guest has ${counted(seconds, "second")} to shut down.`),
    el("p", `It keeps its disks and its capacity on ${node}.`),
  ],
});

const reboot = ({ node, panicked }) => ({
  fields: [{ name: "hard", label: "Cut the power at once", type: FLAG, value: panicked }],
  preview: ({ hard }) => [
    hard && notice("warn", "The guest loses what it has not saved."),
    el("p", `The guest restarts on ${node}.`),
  ],
});

const rescue = ({ image, pool }) => ({
  intro: "The guest boots from a temporary disk, and gets its own disks beside it. A stop ends the rescue.",
  fields: [
    { name: "image", label: "Image", suggest: bootImageNames, value: image, required: true },
    { name: "ssh_keys", label: "SSH keys", type: SSH_KEYS, hint: "One public key per line. Default: the instance's." },
  ],
  preview: () => el("p", `The temporary disk is charged in the pool ${pool} until the rescue ends.`),
});

export const destinationField = (placeholder) => ({
  name: "node",
  label: "Destination",
  placeholder,
  suggest: "/nodes",
  hint: "A named node overrides labels, rules and affinity.",
});

const migrate = ({ uuid, node, state, placement }) => ({
  intro: `The instance and its disks leave ${node}.${state === "running" ? " The guest keeps running." : ""}`,
  fields: [
    session.admin &&
      destinationField(placement.node && placement.node !== node ? `${placement.node}, its pin` : "the best node"),
    session.admin && {
      name: "bandwidth_mb",
      label: "Bandwidth",
      type: RATE,
      placeholder: "the cluster's default",
      hint: "In MiB/s; 0 means no limit.",
    },
  ],
  compared: [{ name: "node", label: "Now on" }],
  async preview(body) {
    const plan = await post(`/instances/${uuid}/migrate`, { ...body, expected: { node }, dry_run: true });
    const effect = `It would move to ${plan.to ?? "another node"} in about ${duration(plan.expected_seconds)}.`;
    return [notice("good", effect), warningsOf(plan)];
  },
  async run(body) {
    const answer = await post(`/instances/${uuid}/migrate`, { ...body, expected: { node } });
    return el("div.stack", warningsOf(answer), followOperation(answer));
  },
});

/** What the user has changed, or undefined. A size that is left empty stays. */
function resized(seen, { custom_resources: resources, ...typed }) {
  const changed = Object.entries({ ...NO_HARDWARE, ...typed }).filter(([name, value]) => differs(seen[name], value));
  const changedResources = changedKeys(seen.custom_resources, resources);
  if (changedResources) changed.push(["custom_resources", changedResources]);
  return unlessEmpty(Object.fromEntries(changed));
}

/** Says whether the guest must restart for a size. `live_size` in `model/instances/sizes.py` has the same rules. */
export function restartNotice(instance, { cpus = instance.cpus, memory_mb: memoryMb = instance.memory_mb }) {
  if (instance.external || !["running", "paused"].includes(instance.state)) return null;
  const addedMb = memoryMb - instance.memory_mb;
  const lateCpus = cpus > instance.cpus && cpus > instance.max_cpus;
  const lateMemory = addedMb > 0 && (memoryMb > instance.max_memory_mb || addedMb % MEMORY_STEP_MB > 0);
  if (lateCpus || lateMemory) {
    const late = listed([lateCpus && "vCPUs", lateMemory && "memory"]);
    return notice("warn", `This needs a restart. The guest gets all its new ${late} only after you press Reboot.`);
  }
  if (cpus < instance.cpus || addedMb < 0) {
    return el("p", "The guest shrinks at once if it cooperates, or else at its next start.");
  }
  return (cpus > instance.cpus || addedMb > 0) && el("p", "The guest grows without a restart.");
}

/** Few instances use them, so they are folded away unless this one does. */
function specialFields(instance) {
  const customCount = Object.keys(instance.custom_resources).length;
  const fields = [
    ...(instance.external ? [] : hardwareFields(instance)),
    {
      name: "custom_resources",
      label: "Custom resources",
      type: { ...AMOUNTS, rows: customCount + 2 },
      value: instance.custom_resources,
      hint: "One name=amount per line. Remove a line to give the resource back.",
    },
  ];
  const isUsed = instance.dedicated || instance.huge_pages_mb > 0 || customCount > 0;
  return isUsed ? fields : grouped("Cores, huge pages and custom resources", fields);
}

const resizeFrom = (seen, { uuid, node, pending_resize: pending, ...instance }) => ({
  seen,
  intro:
    `It has ${size({ ...instance, ...pending?.current })}` +
    (pending ? `, and gets ${size(seen)} at its next start. ` : ". ") +
    `It migrates if the new size does not fit on ${node}.`,
  fields: [
    { name: "cpus", label: "vCPUs", type: INTEGER, value: seen.cpus },
    { name: "memory_mb", label: "Memory", type: MEMORY, value: seen.memory_mb },
    { name: "disk_gb", label: "Disk", type: DISK, value: seen.disk_gb },
    ...specialFields(instance),
  ],
  preview(body, form) {
    const changes = resized(seen, body);
    if (!changes) return el("p", "Nothing has changed yet.");
    const explained = { ...changes, instance: uuid, reason: "resize" };
    return previewPlacement(explained, form, restartNotice({ ...instance, ...pending?.current }, body));
  },
  request(body) {
    const changes = resized(seen, body);
    return changes && ["POST", `/instances/${uuid}/resize`, expecting(seen, changes)];
  },
  done(answer) {
    const partial = answer.pending_resize;
    const effect = el(
      "p",
      answer.migrates && `It migrates to ${answer.node}. `,
      partial
        ? `It runs with ${size(partial.current)}. The rest applies at the next start.`
        : `The new size applies ${answer.applies === "live" ? "live" : "at the next start"}.`,
    );
    return el("div.stack", effect, warningsOf(answer), followOperation(answer));
  },
});

const resize = (instance) => resizeFrom({ ...instance, ...instance.pending_resize?.target }, instance);

const fork = ({ name, node, ...instance }) => ({
  fields: [
    { name: "name", label: "Name of the copy", value: `${name.slice(0, 58)}-fork`, required: true },
    session.admin && {
      name: "force",
      label: "Force it if it does not fit",
      type: FLAG,
      hint: "The node may exceed its limit. This is recorded.",
    },
  ],
  preview: () => el("p", `The copy gets a new uuid and MAC address, and takes ${size(instance)} on ${node}.`),
  done: goToCreated,
});

const remove = ({ uuid, origin, external, state }) => ({
  danger: true,
  fields: [origin === "adopted" && { name: "delete_disks", label: "Also delete its disks", type: FLAG }],
  preview({ delete_disks: withDisks = origin !== "adopted" }) {
    if (state === "pending") return el("p", "The instance stops waiting for capacity.");
    if (external) return el("p", "This releases the capacity. You must remove the machine yourself.");
    return [
      notice("warn", `This destroys the guest ${withDisks ? "and" : "but keeps"} its disks. You cannot undo it.`),
      origin !== "adopted" && el("p", "Its snapshots are not deleted with it."),
    ];
  },
  request: (query) => ["DELETE", `/instances/${uuid}${queryString(query)}`],
});

/** A dialog with its own `run` has a dry run in its body, and previews that itself. */
function dialogOptions(instance, verb, dialog) {
  const own = dialog(instance);
  const sending = !own.run && {
    request: (body) => ["POST", `/instances/${instance.uuid}/${verb}`, body],
    done: (answer) => followOperation(answer),
  };
  const title = `${heading(verb)} ${qualifiedName(instance)}`;
  return { title, confirm: heading(verb), refused: remedies, ...sending, ...own };
}

function openDialog(instance, verb, dialog) {
  const options = (present) => dialogOptions(present, verb, dialog);
  return [resize, update].includes(dialog) ? editInstance(instance, options) : openAction(options(instance));
}

export const openStop = (instance) => openDialog(instance, "stop", stop);
export const openResize = (instance) => openDialog(instance, "resize", resize);

export function instanceActions(instance) {
  const { state } = instance;
  if (["deleting", "deleted"].includes(state)) return null;
  const offer = (verb, dialog, route = `POST /instances/{uuid}/${verb}`, action = verb) => {
    const open = () => openDialog(instance, verb, dialog);
    return may(route) && actionButton(instance, action, heading(verb), open, verb === "delete" ? "danger" : "");
  };
  // These two have no guest left that could continue.
  const canResume = state === "paused" && !["panicked", "shutting_down"].includes(instance.pause_reason);
  // A start of a running guest, and a stop of a stopped one, are accepted but would do nothing.
  return [
    state !== "running" && !canResume && offer("start", start),
    canResume && offer("resume", resume, "POST /instances/{uuid}/start", "start"),
    (state !== "stopped" || Boolean(instance.rescue)) && offer("stop", stop),
    offer("reboot", reboot),
    offer("rescue", rescue),
    offer("migrate", migrate),
    offer("resize", resize),
    offer("fork", fork),
    offer("update", update, "PATCH /instances/{uuid}"),
    offer("delete", remove, "DELETE /instances/{uuid}"),
  ];
}
