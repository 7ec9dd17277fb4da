// The snapshot policies, and each guest with its last good snapshot.

import { mayChangePolicies, policyButtons, setPolicyButton } from "../actions/snapshot-policy.js";
import { get, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { TIME } from "../lib/types.js";
import { filterBar, pagedList } from "../ui/list.js";
import { badge, instanceLink, link, namespaceLink, pageHeader, section, table, when } from "../ui/widgets.js";

const POLL_SECONDS = 15; // The API sorts all guests for each page.
const TONES = { uncovered: "bad", overdue: "bad", waiting: "warn", covered: "good" };
const COVERS = {
  schedule: "its own schedule",
  namespace_policy: "the namespace's policy",
  cluster_policy: "the cluster's policy",
  no_policy: "nothing: no policy or schedule",
  policy_off: "nothing: left out of the policy",
  adopted: "nothing: fleet does not manage an adopted guest's disks",
  no_disk: "nothing: it has no disk",
};

const policyTable = (policies) =>
  table(policies, (policy) => policy.namespace ?? "", {
    For: ({ namespace }) => (namespace ? namespaceLink(namespace) : el("b", "The cluster")),
    Every: (policy) => TIME.show(policy.every_seconds),
    Keeps: (policy) => String(policy.keep),
    Window: ({ window, zone }) => (window ? [window, el("small", zone)] : "any time"),
    Actions: mayChangePolicies() && policyButtons,
  });

const guestTable = (guests) =>
  table(guests, (guest) => guest.uuid, {
    Guest: ({ uuid, name, namespace }) => [instanceLink(uuid, name), session.admin && el("small", namespace)],
    Coverage: ({ coverage }) => badge(coverage.replace("_", " "), TONES[coverage] ?? ""),
    "Saved by": ({ cover }) => COVERS[cover] ?? cover,
    "Last good snapshot": ({ last_good: last }) =>
      last ? [link(last.name, `snapshots/${last.uuid}`), el("small", when(last.taken_at))] : "none",
  });

export function coverageView() {
  const policies = pagedList({
    name: "policies",
    load: (cursor) => get("/snapshot-policies", { limit: 5, cursor }),
    draw: policyTable,
    none: "No policy. Only instances with a schedule of their own get snapshots.",
  });
  const guests = pagedList({
    load: (cursor, { namespace }) => get("/snapshot-coverage", { limit: 25, cursor, namespace }),
    draw: guestTable,
    none: "No guests.",
    seconds: POLL_SECONDS,
  });
  return [
    pageHeader("Coverage"),
    section("Snapshot policies", policies, setPolicyButton()),
    section("Guests", [session.admin && filterBar({ name: "namespace", label: "Namespace" }), guests]),
  ];
}
