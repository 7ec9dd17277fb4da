// The button of an action on an instance. The API says in `actions` whether the instance accepts it now.

import { get, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { refusalSentence } from "../sentences/decisions.js";
import { openMessage } from "../ui/dialog.js";
import { button, notice } from "../ui/widgets.js";

/** An instance from a list has no `actions`. */
export const refusalOf = (instance, action) => instance.actions?.[action] ?? null;

const asReason = (refusal) => refusalSentence(refusal).replace(/^[a-z]/, (letter) => letter.toUpperCase());

/** A refused button keeps its place in the tab order. Pressing it shows the reason, because a phone has no tooltip. */
export function actionButton(instance, action, text, open, kind = "") {
  const refusal = refusalOf(instance, action);
  if (refusal === null) return button(text, open, kind);
  async function askAgain() {
    // The page may be older than the end of the operation that was in the way.
    const present = await get(`/instances/${instance.uuid}`).catch(() => instance);
    const lasting = refusalOf(present, action);
    return lasting === null ? open() : openMessage(`${text} is not possible now`, notice("warn", asReason(lasting)));
  }
  const title = asReason(refusal);
  const attributes = { type: "button", key: text, onclick: askAgain, title, "aria-disabled": "true" };
  return el(`button.${kind}`, attributes, text);
}

/** Whether the user lifts the admin's protection, and deletes the snapshots that the cluster's policy requires. */
export const mayWaive = () => session.permissions.includes("waive_safeguards");
