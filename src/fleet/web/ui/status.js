// Whether the fleet could lose a host now: what `fleet status` shows.

import { get } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { badge, link, notice, section } from "./widgets.js";

const POLL_SECONDS = 15;
const LABELS = {
  database: "Database",
  redis: "Redis",
  api: "API",
  reconciler: "Reconciler",
  storage: "Storage",
  fencing: "Fencing",
  room: "Room",
  backups: "Backups",
};

const problem = ({ detail, next_step: next }) => [el("p", withCode(detail)), el("p.soft", "Next: ", withCode(next))];

const checkCard = ({ subject, ok, summary, problems, notes }) =>
  el(
    "div.card",
    { key: subject },
    el("header", el("strong", LABELS[subject] ?? subject), ok ? badge("yes", "good") : badge("no", "bad")),
    [summary, ...notes].map((text) => el("p.soft", withCode(text))),
    problems.map(problem),
  );

/** It has no verdict, because it does not change the answer. */
const guestsCard = ({ summary }) =>
  el(
    "div.card",
    { key: "guests" },
    el("header", el("strong", "Guest backups"), link("Coverage", "coverage")),
    el("p.soft", summary),
  );

/** The checks are folded: a fleet with one control host always fails some, and they would fill its first screen. */
export function statusReport({ can_lose_host: canLose, checks, guests }) {
  const verdict = canLose
    ? "Yes. The fleet would recover from the loss of any one host by itself."
    : "No. The loss of a host could need a person.";
  const passed = el("span.soft", ` ${checks.filter(({ ok }) => ok).length} of ${checks.length} checks pass.`);
  const summary = el(`summary.notice.${canLose ? "good" : "warn"}`, verdict, passed);
  return el("details", summary, el("div.status-checks", checks.map(checkCard), guests && guestsCard(guests)));
}

/** `counted(failedChecks)` is called after each poll, with null if there was no answer. */
export function statusSection(counted) {
  function shown(status) {
    counted(status.checks.filter(({ ok }) => !ok).length);
    return statusReport(status);
  }
  // An earlier "yes" must not stay on the page, not even dimmed.
  function failed(error) {
    counted(null);
    return notice("warn", "Could not find out. ", sentence(error.message));
  }
  const content = live(() => get("/status").then(shown, failed), { seconds: POLL_SECONDS });
  return section("Could I lose a host now?", content);
}
