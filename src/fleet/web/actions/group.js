// The part of the create form that admits several instances at once, or none.

import { Problem, post, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { INTEGER } from "../lib/types.js";
import { goWithWarnings } from "../ui/dialog.js";
import { facts, notice, warningsOf } from "../ui/widgets.js";
import { hasNothingToBoot, imageReminder } from "./placement.js";

const MEMBERS_SHOWN = 10;

export const GROUP_FIELDS = [
  { name: "count", label: "Count", type: INTEGER, hint: "Creates NAME-1, NAME-2 and so on: all or none." },
  {
    name: "apart",
    label: "Keep apart by",
    suggest: ["node"],
    placeholder: "nothing",
    hint: "With `node`, no two share a node. With a node label such as `rack`, no two share a rack.",
  },
];

export const isGroup = ({ count, apart }) => count !== undefined || apart !== undefined;

async function sendGroup(send, { count, apart, ...instance }, more) {
  try {
    return await send("/instances/batch", { instance, count, apart, ...more });
  } catch (error) {
    // The form has the members' fields at its top level.
    const problems = error instanceof Problem ? error.document.errors : null;
    for (const problem of problems ?? []) problem.field = problem.field.replace(/^instance\./, "");
    throw error;
  }
}

export async function previewGroup(body) {
  const answer = await sendGroup(post, body, { dry_run: true });
  if (hasNothingToBoot(body)) return imageReminder();
  const count = answer.instances.length;
  const placed = answer.instances.filter(({ node }) => node); // The cluster may hide its nodes.
  const verdict = el("p", el("b", count === 1 ? "It fits." : `All ${count} fit.`));
  return [
    notice("good", verdict, answer.tag && ["Each gets the tag ", el("code", answer.tag), "."]),
    warningsOf(answer),
    facts(Object.fromEntries(placed.slice(0, MEMBERS_SHOWN).map(({ name, node }) => [name, node]))),
    placed.length > MEMBERS_SHOWN && el("small", `and ${placed.length - MEMBERS_SHOWN} more`),
  ];
}

export async function createGroup(send, body, form) {
  const answer = await sendGroup(send, body);
  const members = { search: `${body.name}-`, namespace: session?.admin && (body.namespace ?? session.namespace) };
  if (form.element.isConnected) goWithWarnings(answer, "instances", members);
}
