// What needs attention: the conditions of `GET /attention`, in the service's words.

import { get, may } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { counted, sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { badge, copyable, link, notice, section, when } from "./widgets.js";

const POLL_SECONDS = 10;
const UNFOLDED_OF_KIND_MAX = 3;
const TONES = new Map([
  ["critical", "bad"],
  ["warning", "warn"],
]);
const OBJECT_LINKS = new Map([
  ["node", (name) => may("GET /nodes/{name}") && link(`Node ${name}`, `nodes/${name}`)],
  ["instance", (uuid) => link("Show the instance", `instances/${uuid}`)],
  ["namespace", (name) => may("GET /auth/namespaces") && link(`Namespace ${name}`, `namespaces/${name}`)],
]);
const VIEW_LINKS = new Map([
  ["rules_broken", () => may("GET /rules/check") && link("Rules", "rules")],
  ["maintenance_stuck", () => link("Maintenance", "maintenance")],
  ["operation_failed", failuresLink],
  ["own_operation_failed", failuresLink],
]);

function failuresLink(instance) {
  return link("Failed operations", "operations", { instance, state: "failed" });
}

/** Only for a next step. A sentence may quote a guest's error, whose backticks must not offer a command. */
const withCommands = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? copyable(part) : part));

function row(condition, actionFor) {
  const { id, kind, severity, object, started_at: startedAt, muted_until: mutedUntil } = condition;
  const facts = [
    condition.is_planned && badge("caused by the maintenance", "busy"),
    mutedUntil && el("span.badge", { key: "muted" }, "muted, ends ", when(mutedUntil)),
    startedAt && el("small", "began ", when(startedAt)),
    object && OBJECT_LINKS.get(condition.object_type)?.(object),
    VIEW_LINKS.get(kind)?.(object),
    actionFor(condition),
  ];
  return el(
    "li",
    { key: id },
    el("div", badge(severity, TONES.get(severity) ?? "")),
    el(
      "div",
      el("p", condition.sentence),
      el("p.soft", "Next: ", withCommands(condition.next_step)),
      el("div.row", facts),
    ),
  );
}

/** Forty guests of one dead host must not push the other troubles off the screen. */
function rows(conditions, actionFor) {
  const byKind = [...Map.groupBy(conditions, ({ kind }) => kind).values()];
  const folded = new Set(byKind.flatMap((cases) => cases.slice(UNFOLDED_OF_KIND_MAX)));
  const list = (cases) =>
    el(
      "ol.card.feed.attention",
      cases.map((condition) => row(condition, actionFor)),
    );
  return [
    list(conditions.filter((condition) => !folded.has(condition))),
    folded.size > 0 && el("details", el("summary.soft", `${folded.size} more of these kinds`), list([...folded])),
  ];
}

function doubts(unknown) {
  const subjects = new Intl.ListFormat("en-GB").format(unknown.map((subject) => subject.replaceAll("_", " ")));
  return notice(
    "warn",
    `Could not find out all about ${subjects}. `,
    unknown.includes("broken_rules") && may("GET /rules/check") && [link("Check the rules now", "rules"), ". "],
    unknown.includes("failed_operations") && [
      "There are too many failures to examine. ",
      link("Show them", "operations", { state: "failed" }),
    ],
  );
}

/** It is green only if no check below it says otherwise. `failedChecks` is null until they answer. */
function calm(failedChecks) {
  if (failedChecks === 0) return notice("good", "Nothing needs attention now.");
  const reservation =
    failedChecks === null
      ? "the checks below have not answered"
      : `the fleet is not ready to lose a host: see ${counted(failedChecks, "failing check")} below`;
  return notice("neutral", `Nothing has broken, but ${reservation}.`);
}

export function conditionList({ conditions, unknown }, actionFor, failedChecks = 0) {
  if (!conditions.length && !unknown.length) return calm(failedChecks);
  return [unknown.length > 0 && doubts(unknown), conditions.length > 0 && rows(conditions, actionFor)];
}

/** `actionFor(condition)` returns the button of its row, or false. `failedChecks()` counts those shown below. */
export function conditionSection(actionFor, failedChecks) {
  const shown = (answer) => conditionList(answer, actionFor, failedChecks());
  // An earlier "nothing" must not stay on the page, not even dimmed.
  const failed = (error) => notice("warn", "Could not find out what needs attention. ", sentence(error.message));
  const content = live(() => get("/attention").then(shown, failed), { seconds: POLL_SECONDS });
  return section("Needs attention", content);
}
