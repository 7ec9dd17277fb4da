// The snapshot policies, and each guest with its last good snapshot.

import { exceptionCell } from "../actions/snapshot-exception.js";
import { mayChangePolicies, policyButtons, setPolicyButton } from "../actions/snapshot-policy.js";
import { get, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { amount } from "../lib/format.js";
import { TIME } from "../lib/types.js";
import { filterBar, pagedList } from "../ui/list.js";
import { sortedList } from "../ui/sorted-list.js";
import { badge, instanceLink, link, namespaceLink, pageHeader, section, table, when } from "../ui/widgets.js";

const POLL_SECONDS = 15; // The API sorts all guests for each page.
/** The worst comes first. `words` follow a number of guests. */
const COVERAGES = {
  uncovered: { tone: "bad", words: "uncovered" },
  overdue: { tone: "bad", words: "overdue" },
  weaker: { tone: "warn", words: "below the cluster's policy" },
  waiting: { tone: "warn", words: "waiting for a good snapshot" },
  covered: { tone: "good", words: "covered" },
  no_disk: { tone: "", words: "without a disk" },
};
const COVERS = {
  schedule: "its own schedule",
  namespace_policy: "the namespace's policy",
  cluster_policy: "the cluster's policy",
  no_policy: "nothing: no policy or schedule",
  policy_off: "nothing: left out of the policy",
  adopted: "nothing: fleet does not manage an adopted guest's disks",
  no_disk: "nothing: it has no disk",
};

const hasException = ({ exception }) => Boolean(exception);

function guestException({ uuid, namespace, cover, exception }) {
  return exceptionCell(exception, cover === "namespace_policy" ? { namespace } : { instance: uuid });
}

const policyTable = (policies) =>
  table(policies, (policy) => policy.namespace ?? "", {
    For: ({ namespace }) => (namespace ? namespaceLink(namespace) : el("b", "The cluster")),
    Every: (policy) => TIME.show(policy.every_seconds),
    Keeps: (policy) => String(policy.keep),
    Window: ({ window, zone }) => (window ? [window, el("small", zone)] : "any time"),
    Exception: policies.some(hasException) && (({ namespace, exception }) => exceptionCell(exception, { namespace })),
    Actions: mayChangePolicies() && policyButtons,
  });

const guestTable = (guests) =>
  table(guests, (guest) => guest.uuid, {
    Guest: ({ uuid, name, namespace }) => [instanceLink(uuid, name), session.admin && el("small", namespace)],
    Coverage: ({ coverage }) => badge(coverage.replace("_", " "), COVERAGES[coverage]?.tone ?? ""),
    "Saved by": ({ cover }) => COVERS[cover] ?? cover,
    Exception: guests.some(hasException) && guestException,
    "Last good snapshot": ({ last_good: last }) =>
      last ? [link(last.name, `snapshots/${last.uuid}`), el("small", when(last.taken_at))] : "none",
  });

function totals(guests) {
  const groups = Object.groupBy(guests, (guest) => guest.coverage);
  const present = Object.entries(COVERAGES).filter(([coverage]) => groups[coverage]);
  const counts = present.map(([coverage, { words }]) => `${amount(groups[coverage].length)} ${words}`);
  return el("p.soft.lead", `${counts.join(", ")}.`);
}

const savedAt = ({ last_good: last }) => Date.parse(last?.taken_at) || 0;

/** The API's order, except that web-2 comes before web-10. The numbers in a text are compared by their value. */
function urgency(guest) {
  const rank = Object.keys(COVERAGES).indexOf(guest.coverage);
  return `${rank} ${savedAt(guest)} ${guest.namespace} ${guest.name}`;
}

export function coverageView() {
  const policies = pagedList({
    name: "policies",
    load: (cursor) => get("/snapshot-policies", { limit: 5, cursor }),
    draw: policyTable,
    none: "No policy. Only instances with a schedule of their own get snapshots.",
  });
  const guests = sortedList({
    load: (paging, { namespace }) => get("/snapshot-coverage", { ...paging, namespace }),
    lead: totals,
    draw: guestTable,
    orders: [
      { name: "coverage", column: "Coverage", value: urgency },
      { name: "name", column: "Guest", value: ({ name }) => name },
      { name: "snapshot", column: "Last good snapshot", value: savedAt },
    ],
    none: "No guests.",
    seconds: POLL_SECONDS,
  });
  return [
    pageHeader("Coverage"),
    section("Snapshot policies", policies, setPolicyButton()),
    section("Guests", [session.admin && filterBar({ name: "namespace", label: "Namespace" }), guests]),
  ];
}
