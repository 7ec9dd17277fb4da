// The preview of a placement, and the remedies of a refusal as buttons.

import { may, post, request, session } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { counted, sentence } from "../lib/format.js";
import {
  briefDecision,
  decisionSentence,
  inConsoleWords,
  inPlainWords,
  refusalSentence,
} from "../sentences/decisions.js";
import { rankingFacts } from "../ui/decision.js";
import { openAction } from "../ui/dialog.js";
import { dryRun } from "../ui/request.js";
import { button, facts, notice, warningsOf } from "../ui/widgets.js";

const WAIT_SECONDS = 600;

function setLabel({ node, field, from, to }) {
  const key = field.slice("labels[".length, -1);
  return ["PUT", `/nodes/${node}`, { label_changes: { [key]: to }, expected: { labels: { [key]: from } } }];
}

/** A field is a name, or names one entry, as in `custom_resources[licence]`. */
function updateNode({ node, field, from, to }) {
  const [name, key] = field.split(/[[\]]/);
  const withAmount = (amount) => ({ [name]: key ? { [key]: amount || null } : amount }); // A node lists no amount of 0.
  return ["PUT", `/nodes/${node}`, { ...withAmount(to), expected: withAmount(from) }];
}

function openNode({ node, action }) {
  const scheduling = action === "undrain" ? "draining" : "cordoned";
  return ["POST", `/nodes/${node}/${action}`, { expected: { scheduling } }];
}

const setConfig = ({ key, from, to }) => ["PUT", `/admin/config/${key}`, { value: to, expected: { value: from } }];

/** The changes to the fleet that one call can make: its route, and its request. */
const FLEET_CHANGES = {
  uncordon: ["POST /nodes/{name}/uncordon", openNode],
  undrain: ["POST /nodes/{name}/undrain", openNode],
  update: ["PUT /nodes/{name}", updateNode],
  label: ["PUT /nodes/{name}", setLabel],
  "set-config": ["PUT /admin/config/{key}", setConfig],
};

/** Some actions are an input of the form. */
function asEdit(change) {
  if (change.action === "wait") return { field: "wait_for_capacity_seconds", to: WAIT_SECONDS };
  if (change.action === "name-destination") return { field: "node", to: change.node };
  return change;
}

function remedy({ text: advice, change, by }, form) {
  const text = inConsoleWords(session.admin ? advice.replace(/^Have the admin name /, "Name ") : advice);
  const changes = change.filter(({ action }) => action !== "retry").map(asEdit);
  const { edits = [], calls = [] } = Object.groupBy(changes, ({ action }) => (action ? "calls" : "edits"));
  const canCall = ({ action, to }) => may(FLEET_CHANGES[action]?.[0]) && to !== null;
  if (!edits.every(({ field }) => form.field(field)) || !calls.every(canCall)) {
    return el("p.soft", withCode(text), by === "operator" && !may("GET /nodes") && " This needs the admin.");
  }
  if (!calls.length) return button(text, () => form.edit(edits), "remedy");
  const requests = calls.map((call) => FLEET_CHANGES[call.action][1](call));
  async function preview() {
    const answers = await Promise.all(requests.map(dryRun));
    return [el("p", withCode(text)), answers.map(warningsOf)];
  }
  async function run() {
    for (const wanted of requests) await request(...wanted);
    form.edit(edits);
  }
  const dialog = { title: "Change the fleet", intro: "This affects all namespaces.", confirm: "Apply", preview, run };
  // Also a refusal outdates the advice.
  const open = () => openAction(dialog).addEventListener("close", () => form.update());
  return button(text, open, "remedy");
}

export function remedies({ remedies: found, make_room: room }, form) {
  const offers = (found ?? []).map((one) => remedy(one, form));
  if (room?.moves?.length && form.field("make_room")) {
    const moves = room.moves.map(({ name, from, to }) => `${name} from ${from} to ${to}`).join(", ");
    const text = `Make room with ${counted(room.moves.length, "move")}: ${moves}.`;
    offers.unshift(button(text, () => form.edit([{ field: "make_room", to: true }]), "remedy"));
  }
  return offers.length > 0 && [el("h3", "What would help"), offers];
}

/** A request without an image is valid, but its preview must not look ready. */
export const hasNothingToBoot = ({ instance, image, snapshot, cdroms, external }) =>
  !(instance || image || snapshot || cdroms || external);
export const imageReminder = () =>
  notice(
    "warn",
    el("p", el("b", "Choose an image.")),
    "There is room, but a guest without an image, a snapshot or a CD-ROM has nothing to boot.",
  );

const ranking = (decision) =>
  el(
    "div.stack",
    decision.outcome !== "refused" && el("p", withCode(sentence(decisionSentence(decision)))),
    facts(rankingFacts(decision)),
  );

/** `effect` is shown if the request fits. A form without a `request` of its own creates an instance. */
export async function previewPlacement(body, form, effect) {
  const decision = await post("/placements/explain", body);
  if (decision.obstacle) return notice("bad", refusalSentence(decision.obstacle));
  const unpaid = decision.charged_to?.refuses;
  const fits = decision.outcome !== "refused" && !unpaid;
  // An explanation knows only placement. A create that would not fail there can still be refused, or warn.
  const goesOn = fits || body.make_room || body.wait_for_capacity_seconds > 0;
  const warned = !form.request && (goesOn ? await dryRun(["POST", "/instances", body]) : decision);
  if (fits && hasNothingToBoot(body)) return imageReminder();
  const verdict = el("p", el("b", fits ? "It fits." : "It does not fit."));
  const conjunction = decision.outcome === "refused" ? "Also," : "But";
  const objection = unpaid && ` ${conjunction} ${sentence(inPlainWords(unpaid.detail))}`;
  return [
    notice(fits ? "good" : "bad", verdict, sentence(briefDecision(decision)), objection),
    fits && effect,
    !fits && body.make_room && notice("busy", "Create will first move other instances, if that makes room."),
    !fits && body.wait_for_capacity_seconds > 0 && notice("busy", "Create will wait, if capacity can become free."),
    warned && warningsOf(warned),
    remedies(decision, form),
    el("details", el("summary.soft", "How the nodes were ranked"), ranking(decision)),
  ];
}
