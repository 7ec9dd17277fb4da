// The capacity that namespaces have reserved, and how much of it they use.

import { claimButtons, createClaimButton, mayChangeClaims } from "../actions/claim.js";
import { get } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { pagedList } from "../ui/list.js";
import { useColumns } from "../ui/use.js";
import { badge, copyable, namespaceLink, pageHeader, table, when } from "../ui/widgets.js";

const owner = ({ namespace, namespace_deleted_at: deleted, uuid }) => [
  deleted ? namespace : namespaceLink(namespace),
  el("small", copyable(uuid)),
];

export const claimTable = (claims, { withNamespace = true } = {}) =>
  table(claims, (claim) => claim.uuid, {
    Namespace: withNamespace && owner,
    Claim: !withNamespace && ((claim) => copyable(claim.uuid)),
    State: (claim) => [
      badge(claim.expired ? "expired" : claim.coverage_state),
      claim.expired && claim.coverage_state === "active" && el("small", "its capacity is released soon"),
      claim.namespace_deleted_at && el("small", "namespace deleted"),
    ],
    ...useColumns(claims),
    Expires: (claim) => when(claim.expires_at) ?? "never",
    Action: mayChangeClaims() && claimButtons,
  });

export const claimsView = () => [
  pageHeader("Claims", null, createClaimButton()),
  pagedList({
    seconds: 5,
    load: (cursor) => get("/admin/claims", { limit: 25, cursor }),
    draw: claimTable,
    none: "No namespace has reserved capacity.",
  }),
];
