// One action on several instances. Each gets its own request, so a refusal concerns only its row.

import { Problem, get, may, post, request, session } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { counted, heading, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { FLAG } from "../lib/types.js";
import { openAction } from "../ui/dialog.js";
import { workBadge } from "../ui/operation.js";
import { badge, instanceLink, notice, table } from "../ui/widgets.js";
import { destinationField } from "./instance.js";
import { shutdownField } from "./shutdown.js";

const SENT_AT_ONCE = 4;
const FOLLOWED_AT_ONCE = 8;
const UNFINISHED = ["pending", "running"];

const cutPower = (name) => [{ name, label: "Cut the power at once", type: FLAG }];
const unsavedNotice = () => notice("warn", "The guests lose what they have not saved.");

function deleteNote({ protected: isProtected, external, origin }) {
  if (isProtected) return "It is protected, so fleet will refuse.";
  if (external) return "You must remove the machine yourself.";
  return origin === "adopted" && "It was adopted, and keeps its disks.";
}

const VERBS = {
  start: { effect: () => el("p", "The guests boot, wake or continue on their nodes.") },
  stop: {
    fields: () => [...cutPower("force"), shutdownField({ placeholder: "their own" })],
    effect: ({ force }) => (force ? unsavedNotice() : el("p", "Each guest is asked to shut down.")),
  },
  reboot: {
    fields: () => cutPower("hard"),
    effect: ({ hard }) => (hard ? unsavedNotice() : el("p", "All guests restart at about the same time.")),
  },
  migrate: {
    fields: () => [session.admin && destinationField("the best node for each")],
    effect: () => el("p", "Running guests keep running."),
    isNeedless: (instance, body) => Boolean(body.node) && instance.node === body.node,
    note: (instance, body) => body.node && instance.node === body.node && "It is there already.",
    nodeHeading: "Now on",
    outcome: ({ node }) => `now on ${node}`,
  },
  snapshot: {
    route: "POST /instances/{uuid}/snapshots",
    send: ({ uuid }) => post(`/instances/${uuid}/snapshots`, {}),
    effect: () => el("p", "Their disks are copied to the control plane. Running guests keep running."),
  },
  delete: {
    route: "DELETE /instances/{uuid}",
    send: ({ uuid }) => request("DELETE", `/instances/${uuid}`),
    danger: true,
    effect: () => notice("warn", "This destroys the guests and their disks. You cannot undo it. Snapshots stay."),
    note: deleteNote,
  },
};

const nameCell = ({ uuid, name, namespace }) => [instanceLink(uuid, name), session?.admin && el("small", namespace)];
const nodeCell = ({ node, node_missing: isMissing }) => el("div.row", node, isMissing && badge("node missing", "bad"));

/** Return the row of one instance: `state` is that of its operation, or else "refused" or "no answer". */
async function attempt(instance, send) {
  try {
    const { operation_id: operation, warnings = [] } = await send(instance);
    return { instance, operation, warnings, state: operation ? "pending" : "done" };
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    if (error.status !== 0) return { instance, state: "refused", error: error.message };
    return { instance, state: "no answer", error: "The request may have arrived all the same" };
  }
}

async function attemptAll(instances, send, report) {
  const rows = [];
  for (let first = 0; first < instances.length && session; first += SENT_AT_ONCE) {
    report(el("progress", { max: instances.length, value: first, "aria-label": "Requests sent" }));
    const group = instances.slice(first, first + SENT_AT_ONCE);
    rows.push(...(await Promise.all(group.map((instance) => attempt(instance, send)))));
  }
  return rows;
}

function results(rows, outcome) {
  const byState = Map.groupBy(rows, ({ state }) => (UNFINISHED.includes(state) ? "in progress" : state));
  const isBusy = byState.has("in progress");
  const isFlawless = rows.every(({ state }) => state === "done");
  const counts = [...byState].map(([state, group]) => `${group.length} ${state}`).sort();
  return el(
    "div.stack",
    notice(isBusy ? "busy" : isFlawless ? "good" : "bad", sentence(counts.join(", "))),
    table(rows, (row) => row.instance.uuid, {
      Instance: (row) => nameCell(row.instance),
      Result: ({ state, error, node, warnings = [] }) => [
        state === "no answer" ? badge(state, "warn") : workBadge(state),
        state === "pending" && el("small", "waiting for the node"),
        state === "done" && node && outcome && el("small", outcome({ node })),
        state !== "done" && error && el("small.bad", withCode(sentence(error))),
        warnings.map((text) => el("small.warn", withCode(sentence(text)))),
      ],
    }),
    isBusy && el("small", "It continues if you close this dialog."),
  );
}

/** The unfinished operations take turns, so that a large selection makes no more requests than a small one. */
function follow(rows, outcome) {
  let round = 0;
  async function load() {
    round++;
    const unfinished = rows.filter(({ state }) => UNFINISHED.includes(state));
    const due = unfinished.toSorted((a, b) => (a.round ?? 0) - (b.round ?? 0)).slice(0, FOLLOWED_AT_ONCE);
    const update = async (row) => {
      const { state, error, node, warnings = [] } = await get(`/operations/${row.operation}`);
      Object.assign(row, { state, error, node, round, warnings: [...new Set([...row.warnings, ...warnings])] });
    };
    await Promise.all(due.map(update));
    return results(rows, outcome);
  }
  return live(load, { seconds: 1 });
}

function openDialog(verb, selection) {
  const { fields, danger, effect, note, send, isNeedless, nodeHeading = "Node", outcome } = VERBS[verb];
  const instances = selection.items;
  const title = `${heading(verb)} ${counted(instances.length, "instance")}`;
  const columns = (body) => {
    const noteOn = (instance) => note?.(instance, body);
    return { Instance: nameCell, [nodeHeading]: nodeCell, Note: instances.some(noteOn) && noteOn };
  };
  openAction({
    title,
    confirm: title,
    fields: fields?.(),
    danger,
    mustShowResult: true,
    preview: (body) => [effect(body), table(instances, (instance) => instance.uuid, columns(body))],
    async run(body, { report }) {
      const sendOne = send ?? (({ uuid }) => post(`/instances/${uuid}/${verb}`, body));
      const sendIfNeeded = (instance) => (isNeedless?.(instance, body) ? {} : sendOne(instance));
      const rows = await attemptAll(instances, sendIfNeeded, report);
      // The others stay selected for another try.
      for (const { instance, error } of rows) if (!error) selection.remove(instance.uuid);
      return follow(rows, outcome);
    },
  });
}

/** The actions for a `RowSelection` that the user may use. */
export const batchActions = () =>
  Object.entries(VERBS)
    .filter(([verb, { route }]) => may(route ?? `POST /instances/{uuid}/${verb}`))
    .map(([verb, { danger }]) => ({
      label: heading(verb),
      kind: danger ? "danger" : "",
      open: (selection) => openDialog(verb, selection),
    }));
