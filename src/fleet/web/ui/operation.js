// The progress of operations.

import { get, may } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { heading, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { TIME } from "../lib/types.js";
import { inConsoleWords } from "../sentences/decisions.js";
import { openAction } from "./dialog.js";
import { badge, button, instanceLink, nodeLink, notice, table, when } from "./widgets.js";

// The other steps record how an operation was requested, not how far it has come.
const STEPS = new Map([
  ["hypervisor_create", "creating the guest"],
  ["hypervisor_delete", "deleting the guest"],
  ["prepare", "preparing the destination"],
  ["copy", "copying"],
  ["settle", "finishing on the destination"],
  ["receive", "receiving the disks"],
  ["replace", "replacing the disks"],
]);

const OUTCOMES = new Map([
  ["delete", "The instance was deleted."],
  ["start", "The guest has started."],
  ["resume", "The guest runs again."],
  ["stop", "The guest has stopped."],
  ["reboot", "The guest was rebooted."],
  ["resize", "The instance was resized."],
  ["migrate", "The instance has moved."],
  ["snapshot", "The snapshot is ready."],
  ["restore", "The snapshot was restored."],
  ["rescue", "The guest has started from the rescue image."],
  ["add_disk", "The disk was added."],
  ["resize_disk", "The disk has grown."],
  ["remove_disk", "The disk was removed."],
  ["move_disk", "The disk has moved."],
  ["change_disc", "The drive was changed."],
]);

function outcome(operation, kind) {
  return OUTCOMES.get(kind) ?? OUTCOMES.get(operation.requested_kind) ?? `${heading(kind)} has finished.`;
}

/** For work, "running" would look like the state of an instance. */
export const workBadge = (state) => badge(state === "running" ? "in progress" : state);

const medium = ({ kind }) => (kind === "change_disc" ? "CD-ROM" : "disk");

function stepText(operation) {
  const step = operation.step?.split(":")[0];
  return step === "change" ? `changing the ${medium(operation)}` : STEPS.get(step);
}

function status(operation) {
  const { state, progress, attempts, error, finished_at: finished } = operation;
  const notes = [
    progress || (state === "pending" ? "waiting for the node" : stepText(operation)),
    attempts > 1 && `attempt ${attempts} of ${operation.attempts_max}`,
    operation.cancel_requested_at && "cancelling",
    operation.max_pause_seconds && "finishing at full speed",
  ];
  return [
    !finished && el(operation.throttle_percent ? "small.warn" : "small", notes.filter(Boolean).join(" · ")),
    state !== "done" && error && el("small.bad", withCode(inConsoleWords(error))),
    operation.power_cut && el("small.warn", "the power was cut"),
  ];
}

function finishButton(uuid) {
  const open = () =>
    openAction({
      title: "Finish the migration now",
      confirm: "Finish now",
      fields: [{ name: "max_pause_seconds", label: "Longest pause", type: TIME, placeholder: "as long as it takes" }],
      preview: () => el("p", "The disks are copied at full speed. Then the guest pauses until its memory has arrived."),
      request: (body) => ["POST", `/operations/${uuid}/finish`, body],
    });
  return may("POST /operations/{uuid}/finish") && button("Finish now", open);
}

function control({ uuid, kind, state, step, finished_at: finished, deadline_at: deadline }) {
  const offer = (verb, effect) => {
    const confirm = `${heading(verb)} ${kind.replaceAll("_", " ")}`;
    const request = () => ["POST", `/operations/${uuid}/${verb}`];
    const open = () => openAction({ title: confirm, confirm, preview: () => el("p", effect), request });
    return may(`POST /operations/{uuid}/${verb}`) && button(confirm, open);
  };
  if (state === "failed" && kind !== "migrate" && !deadline)
    return offer("retry", "The node starts again from the first attempt.");
  const runsToItsEnd = state === "running" && ["start", "clean"].includes(kind);
  const cancellable = !finished && kind !== "delete" && !runsToItsEnd;
  const effect =
    kind === "create"
      ? "The instance ends in error, unless the create finishes first."
      : "The instance stays as it was, unless the operation finishes first.";
  const cancel = cancellable && offer("cancel", effect);
  return cancel && kind === "migrate" && step === "copy" ? el("div.row", finishButton(uuid), cancel) : cancel;
}

export const operationTable = (operations, { withInstance = false } = {}) =>
  table(operations, (operation) => operation.uuid, {
    Operation: (operation) => el("b", operation.requested_kind.replaceAll("_", " ")),
    Instance:
      withInstance &&
      ((operation) => [
        instanceLink(operation.instance_uuid, operation.instance_name),
        el("small", operation.namespace),
      ]),
    State: (operation) => [workBadge(operation.state), status(operation)],
    Node: ({ node }) => nodeLink(node),
    Started: (operation) => [when(operation.created_at), el("small", operation.requested_by)],
    Action: operations.some(control) && control,
  });

function progress(operation, { inDialog = true, kind = operation.requested_kind }) {
  const { state, error } = operation;
  if (state === "done" && operation.step === "next_start")
    return notice("warn", `The running guest gets the ${medium(operation)} when fleet next starts or reboots it.`);
  if (state === "done" && operation.power_cut) return notice("warn", operation.warnings.map(sentence).join(" "));
  const warnings = operation.warnings.map((warning) => ` ${sentence(warning)}`);
  if (state === "done") return notice("good", outcome(operation, kind), ...warnings);
  if (state === "cancelled") return notice("warn", `${heading(kind)} was cancelled.`);
  if (state === "failed") return notice("bad", sentence(`${heading(kind)} failed: ${inConsoleWords(error ?? "")}`));
  return el(
    "div.stack",
    el("div.row", workBadge(state), status(operation), el("div.end", control(operation))),
    el("progress", { max: 100, value: operation.progress_percent, "aria-label": kind }),
    inDialog && el("small", "It continues if you close this dialog."),
  );
}

/** Follow the operation of an accepted request. The option `kind` gives it another name. */
export const followOperation = ({ operation_id: id }, options = {}) =>
  id ? live(async () => progress(await get(`/operations/${id}`), options), { seconds: 1 }) : notice("good", "Done.");

/** One line about an operation that is under way. */
export const operationStatus = (id) => live(async () => status(await get(`/operations/${id}`)), { key: id });
