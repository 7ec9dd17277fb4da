// The namespaces, and one namespace with its use, quota, keys, claims and events. A tenant has only its own.

import { createClaimButton } from "../actions/claim.js";
import {
  accessOf,
  createKeyButton,
  createNamespaceButton,
  deleteKeyButton,
  deleteNamespaceButton,
  isAdminNamespace,
  isOwnKey,
  mayDeleteKeys,
} from "../actions/namespace.js";
import { get, may, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { eventList } from "../ui/events.js";
import { pagedList } from "../ui/list.js";
import { claimExpiry, useColumns, useTiles } from "../ui/use.js";
import { badge, link, namespaceLink, pageHeader, section, table, when } from "../ui/widgets.js";
import { ceilingsSection } from "./ceilings.js";
import { claimTable } from "./claims.js";
import { findQuota, quotaSection } from "./quotas.js";

const adminBadge = ({ name }) => isAdminNamespace(name) && badge("admin");

const columns = (namespaces) => ({
  Name: (namespace) => el("div.row", namespaceLink(namespace.name), adminBadge(namespace)),
  ...useColumns(namespaces, { saysNoLimit: false }),
  Claim: (namespace) =>
    namespace.claim_enforcement && [namespace.claim_enforcement, el("small", claimExpiry(namespace))],
  Created: (namespace) => when(namespace.created_at),
});

const allNamespaces = () => [
  pageHeader("Namespaces", null, createNamespaceButton()),
  pagedList({
    seconds: 5,
    load: (cursor) => get("/auth/namespaces", { limit: 25, cursor }),
    draw: (namespaces) => table(namespaces, (namespace) => namespace.name, columns(namespaces)),
    none: "No namespaces found.",
  }),
];

export const namespacesView = () => (session.admin ? allNamespaces() : namespaceView(session.namespace));

const keyTable = (keys) =>
  table(keys, (key) => key.name, {
    Name: (key) => el("div.row", el("b", key.name), isOwnKey(key) && badge("this session")),
    Access: accessOf,
    State: ({ state, former_ends_at: formerEnd }) => [
      badge(state),
      formerEnd && el("small", "its previous secret ends ", when(formerEnd)),
    ],
    Created: (key) => [
      when(key.created_at),
      key.made_by && el("small", `by ${key.made_by}`, key.maker_deleted && " (deleted)"),
    ],
    Expires: (key) => when(key.expires_at) ?? "never",
    Action: mayDeleteKeys() && deleteKeyButton,
  });

function listSection(title, path, { draw, none, aside }) {
  const load = (cursor) => get(path, { limit: 10, cursor });
  return section(title, pagedList({ name: title.toLowerCase(), seconds: 5, load, draw, none }), aside);
}

export function namespaceView(name) {
  const path = `/auth/namespaces/${name}`;
  const owned = (title) => link(title, title.toLowerCase(), { namespace: session.admin && name });
  async function content() {
    const [namespace, quota] = await Promise.all([get(path), findQuota(name)]);
    return [
      pageHeader(namespace.name, adminBadge(namespace), deleteNamespaceButton(name)),
      section("Use", useTiles(namespace, quota), el("div.row", owned("Instances"), owned("Snapshots"))),
      may("GET /auth/namespaces/{namespace}/keys") &&
        listSection("Keys", `${path}/keys`, {
          draw: keyTable,
          none: "It has no key. Create one to sign in to it.",
          aside: createKeyButton(name),
        }),
      quotaSection(name, quota),
      may("GET /auth/namespaces/{namespace}/claims") &&
        listSection("Claims", `${path}/claims`, {
          draw: (claims) => claimTable(claims, { withNamespace: false }),
          none: "It has reserved no capacity.",
          aside: !namespace.claim_enforcement && createClaimButton(name),
        }),
      await ceilingsSection(name),
      section("Events", eventList(path)),
    ];
  }
  return live(content, { seconds: 5 });
}
