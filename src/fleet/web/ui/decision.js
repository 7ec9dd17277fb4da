// A placement decision: a stored one, or the answer of `POST /placements/explain`.

import { get, session } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { counted, duration, sentence, size } from "../lib/format.js";
import { live } from "../lib/live.js";
import { briefDecision, decisionSentence, inPlainWords, reasonWords, refusalWords } from "../sentences/decisions.js";
import { abridge, words } from "../sentences/phrases.js";
import { constraintSentences } from "../sentences/rules.js";
import { badge, copyable, facts, instanceLink, link, nodeLink, notice, when } from "./widgets.js";

const PLACEMENTS_SEARCHED = 50;
const MOVES = ["migrate", "evacuate"];

export function rankingFacts({ ranked, ranked_total: total, counts = {}, dropped, strategy }) {
  const drops = Object.entries(counts).flatMap(([stage, reasons]) =>
    Object.entries(reasons).map(([reason, count]) => {
      const names = abridge(dropped?.[stage]?.[reason] ?? [], count);
      return el("p", withCode(`${counted(count, "node")}: ${reasonWords(stage, reason)}`), el("small", names));
    }),
  );
  return { "Best first": abridge(ranked, total), "Ruled out": drops, Strategy: strategy };
}

const wasCreated = ({ outcome, reason }) => outcome !== "refused" || !["create", "fork"].includes(reason);

function details({ id, request, record, ...decision }) {
  const constraints = [
    ...constraintSentences(request),
    request.gpu_kind && `GPUs of the kind ${request.gpu_kind}.`,
    request.gpu_profile && `The MIG profile ${request.gpu_profile}.`,
    request.sleep_after_idle_seconds && `Sleeps when idle for ${duration(request.sleep_after_idle_seconds)}.`,
  ].filter(Boolean);
  const remedies = record.remedies ?? [{ text: record.remedy }];
  const help = ({ text, by }) =>
    text && el("p", withCode(inPlainWords(text)), by === "operator" && el("small", "This needs the admin."));
  const storedText = [decision.code, decision.summary].filter(Boolean).map((text) => el("p", el("code", text)));
  const passedOver = decision.walk?.find((step) => step.outcome === "simulated");
  return [
    notice(decision.outcome === "refused" ? "bad" : "good", sentence(decisionSentence(decision))),
    facts({
      Request: [`${words(decision.reason)}: ${size(request)}`, constraints.map((text) => el("p.soft", text))],
      Instance: wasCreated(decision)
        ? instanceLink(decision.instance_uuid, decision.instance_name)
        : decision.instance_name,
      Node: nodeLink(decision.node),
      ...rankingFacts(record),
      "Passed over": passedOver && `${counted(passedOver.nodes, "simulated node")}, where no image boots`,
      "Would help": remedies.map(help),
      Decided: new Date(decision.created_at).toLocaleString(),
      ID: copyable(id),
    }),
    el("details", el("summary.soft", "Stored message"), storedText),
  ];
}

export const decisionCard = (id) =>
  el(
    "div.card",
    live(async () => el("div.stack", details(await get(`/decisions/${id}`))), { key: id, seconds: 60 }),
  );

/** `decision_id` stays that of the create. The newest placement is no answer either: its move may have failed. */
async function currentDecision({ uuid, node, decision_id: created }) {
  if (!node) return created;
  const { items } = await get("/decisions", { instance: uuid, outcome: "placed", limit: PLACEMENTS_SEARCHED });
  return items.find((decision) => decision.node === node)?.id;
}

/** Draw the decision that has put an instance on its node, or that keeps it waiting. */
function placementRegion(instance, draw) {
  async function load() {
    const id = await currentDecision(instance);
    if (!id) return el("p.soft", "No stored decision has placed it here.");
    return draw(await get(`/decisions/${id}`));
  }
  const key = [instance.node, instance.decision_id, size(instance)].join(" ");
  return live(load, { key, seconds: 60 });
}

export const placementSentence = (instance) =>
  placementRegion(instance, (decision) => el("p", withCode(sentence(briefDecision(decision)))));

export const placementCard = (instance) =>
  el(
    "div.card",
    placementRegion(instance, (decision) => el("div.stack", details(decision))),
  );

export function decisionList(decisions) {
  const row = (decision) => {
    const { id, outcome, code, reason, node, namespace, instance_name: name, created_at: at } = decision;
    const result = outcome === "refused" ? badge(refusalWords(code || outcome), "bad") : badge(outcome);
    const where = node && (MOVES.includes(reason) ? ` to ${node}` : ` on ${node}`);
    const title = link([words(reason), " ", el("b", name), where], `decisions/${id}`);
    const owner = namespace !== session?.namespace && el("small", namespace);
    const why = el("small", withCode(decisionSentence(decision)));
    return el("li", { key: id }, el("div.row", result, title, owner, el("small.end", when(at))), why);
  };
  return el("ol.card.feed", decisions.map(row));
}
