// The admin's decision on what is weaker than the cluster's snapshot policy.

import { may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { openAction } from "../ui/dialog.js";
import { badge, button } from "../ui/widgets.js";

const whose = ({ namespace }) =>
  namespace ? `The weaker policy and settings in namespace ${namespace}` : "The guest's weaker settings";

const accept = (subject) => ({
  title: "Accept the exception",
  confirm: "Accept",
  preview: () => el("p", `${whose(subject)} stay in force. The tenant cannot lower them further.`),
  request: () => ["POST", "/snapshot-exceptions/accept", subject],
});

const end = (subject) => ({
  title: "End the exception",
  confirm: "End",
  preview: () => el("p", `${whose(subject)} give way to the cluster's policy. No snapshot is deleted.`),
  request: () => ["POST", "/snapshot-exceptions/end", subject],
});

/** `subject` has either `namespace` or `instance`. */
export function exceptionCell(exception, subject) {
  if (!exception) return null;
  const isUndecided = exception === "undecided";
  const mayDecide = may("POST /snapshot-exceptions/accept");
  return el(
    "div.row",
    badge(exception, isUndecided ? "warn" : ""),
    mayDecide && isUndecided && button("Accept", () => openAction(accept(subject)), "plain"),
    mayDecide && button("End", () => openAction(end(subject)), "plain"),
  );
}
