// An event as a sentence.
//
// The tables map a stored message to a function of its payload. A message with a `<placeholder>`, written as in
// docs/reference/events.md, also passes the word in its place. Every field may be missing.

import { CLUSTER } from "./cluster.js";
import { INSTANCES } from "./instances.js";
import { NODES } from "./nodes.js";
import { SCHEDULING, isRoutineStep } from "./scheduling.js";

export const SENTENCES = new Map(Object.entries({ ...SCHEDULING, ...INSTANCES, ...NODES, ...CLUSTER }));
const PLACEHOLDER = /<\w+>/;
const PATTERNS = [...SENTENCES]
  .filter(([message]) => PLACEHOLDER.test(message))
  .map(([message, write]) => [new RegExp(`^${message.replace(PLACEHOLDER, "(\\S+)")}$`), write]);
const BOOKKEEPING = new Set(["usage", "gpus bound to instance"]);

export function eventSentence({ message, payload }) {
  // The default of a parameter replaces only a missing field.
  const given = Object.fromEntries(Object.entries(payload).filter(([, value]) => value !== null && value !== ""));
  const [pattern, write] = PATTERNS.find(([one]) => one.test(message)) ?? [null, SENTENCES.get(message)];
  try {
    return write ? write(given, pattern?.exec(message)[1]) : message;
  } catch (error) {
    // Another release may store a field in another form, which must not hide the whole timeline.
    console.warn(error);
    return message;
  }
}

/** Whether a timeline tells the same story without this event. */
export const isRoutine = (event) => event.level === "info" && (BOOKKEEPING.has(event.message) || isRoutineStep(event));
