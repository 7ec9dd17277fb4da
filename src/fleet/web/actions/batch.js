// One action on several instances. Each gets its own request, so a refusal concerns only its row.

import { Problem, get, may, post, request, session } from "../lib/api.js";
import { el, nodesOf, withCode } from "../lib/dom.js";
import { counted, heading, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { FLAG } from "../lib/types.js";
import { refusalSentence } from "../sentences/decisions.js";
import { openAction } from "../ui/dialog.js";
import { workBadge } from "../ui/operation.js";
import { dryRun } from "../ui/request.js";
import { badge, instanceLink, notice, table } from "../ui/widgets.js";
import { destinationField } from "./instance.js";
import { shutdownField } from "./shutdown.js";

const SENT_AT_ONCE = 4;
const FOLLOWED_AT_ONCE = 8;
const UNFINISHED = ["pending", "running"];

const cutPower = (name) => [{ name, label: "Cut the power at once", type: FLAG }];
const unsavedNotice = () => notice("warn", "The guests lose what they have not saved.");

function deleteNote({ external, origin }) {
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
    requestFor: ({ uuid, node }, body) => ["POST", `/instances/${uuid}/migrate`, { ...body, expected: { node } }],
    effect: () => el("p", "Running guests keep running."),
    isNeedless: (instance, body) => Boolean(body.node) && instance.node === body.node,
    note: (instance, body) => body.node && instance.node === body.node && "It is there already.",
    check: ([, path, body]) => post(path, { ...body, dry_run: true }),
    nodeHeading: "Now on",
    outcome: ({ node }) => `now on ${node}`,
  },
  snapshot: {
    route: "POST /instances/{uuid}/snapshots",
    requestFor: ({ uuid }) => ["POST", `/instances/${uuid}/snapshots`, {}],
    effect: () => el("p", "Their disks are copied to the control plane. Running guests keep running."),
  },
  delete: {
    route: "DELETE /instances/{uuid}",
    requestFor: ({ uuid }) => ["DELETE", `/instances/${uuid}`],
    danger: true,
    effect: () => notice("warn", "This destroys the guests and their disks, not their snapshots. You cannot undo it."),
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
    if (error.status !== 0) return { instance, state: "refused", error: error.message, status: error.status };
    return { instance, state: "no answer", error: "The request may have arrived all the same" };
  }
}

async function attemptAll(instances, send, report) {
  const rows = [];
  for (let first = 0; first < instances.length && session; first += SENT_AT_ONCE) {
    report?.(el("progress", { max: instances.length, value: first, "aria-label": "Requests sent" }));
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
        state !== "done" && error && el("small.bad", withCode(refusalSentence(error))),
        warnings.map((text) => el("small.warn", withCode(refusalSentence(text)))),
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

/** Each request is checked alone, so together they can still exceed a limit. Returns the rows by uuid. */
async function checkAll(instances, check, isWanted) {
  const rows = await attemptAll(instances, (instance) => (isWanted() ? check(instance) : {}));
  return new Map(rows.map((row) => [row.instance.uuid, row]));
}

/** A dry run that the API had no time for says nothing about the request. */
const isRefusal = ({ state, status }) => state === "refused" && status !== 429 && status !== 503;

function checkNotes(row = {}) {
  const { error, warnings = [] } = row;
  if (isRefusal(row)) return el("small.bad", "fleet would refuse: ", withCode(refusalSentence(error)));
  if (error) return el("small", "Not checked: the service is busy.");
  return warnings.map((text) => el("small.warn", withCode(refusalSentence(text))));
}

function openDialog(verb, selection) {
  const { fields, danger, effect, note, isNeedless, nodeHeading = "Node", outcome, check = dryRun } = VERBS[verb];
  const { requestFor = ({ uuid }, body) => ["POST", `/instances/${uuid}/${verb}`, body] } = VERBS[verb];
  const instances = selection.items;
  const title = `${heading(verb)} ${counted(instances.length, "instance")}`;
  const sending = (send, body) => (instance) => (isNeedless?.(instance, body) ? {} : send(requestFor(instance, body)));
  let newestBody;
  async function preview(body) {
    newestBody = body;
    const checked = await checkAll(instances, sending(check, body), () => newestBody === body && dialog.open);
    const refusals = [...checked.values()].filter(isRefusal);
    const notesOn = (instance) => nodesOf(note?.(instance, body), checkNotes(checked.get(instance.uuid)));
    const hasNotes = instances.some((instance) => notesOn(instance).length > 0);
    return [
      effect(body),
      refusals.length > 0 && notice("bad", `fleet would refuse ${refusals.length} of ${instances.length}.`),
      table(instances, ({ uuid }) => uuid, { Instance: nameCell, [nodeHeading]: nodeCell, Note: hasNotes && notesOn }),
    ];
  }
  const dialog = openAction({
    title,
    confirm: title,
    fields: fields?.(),
    danger,
    mustShowResult: true,
    preview,
    async run(body, { report }) {
      const send = (wanted) => request(...wanted);
      const rows = await attemptAll(instances, sending(send, body), report);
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
