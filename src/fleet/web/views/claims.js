// The capacity that namespaces have reserved, and how much of it they use.

import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { RESOURCES } from "../lib/format.js";
import { pagedList } from "../ui/list.js";
import { badge, copyable, link, pageHeader, table, usage, when } from "../ui/widgets.js";

const used = (name) => (claim) => usage("", name, claim[`used_${name}`], claim[`limit_${name}`]);

const COLUMNS = {
  Namespace: ({ namespace, uuid }) => [link(namespace, "instances", { namespace }), el("small", copyable(uuid))],
  State: (claim) => [
    badge(claim.expired ? "expired" : claim.coverage_state),
    claim.expired && claim.coverage_state === "active" && el("small", "reserved until the next reconcile pass"),
    claim.namespace_deleted_at && el("small", "namespace deleted"),
  ],
  ...Object.fromEntries(Object.entries(RESOURCES).map(([name, label]) => [label, used(name)])),
  Expires: (claim) => when(claim.expires_at) ?? "never",
};

export const claimsView = () => [
  pageHeader("Claims"),
  pagedList({
    seconds: 5,
    load: (cursor) => get("/admin/claims", { limit: 25, cursor }),
    draw: (claims) => table(claims, (claim) => claim.uuid, COLUMNS),
    none: "No namespace has reserved capacity.",
  }),
];
