// The namespaces, and one namespace with its use, keys, claims and events. A tenant has only its own.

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
import { RESOURCES, amount } from "../lib/format.js";
import { live } from "../lib/live.js";
import { eventList } from "../ui/events.js";
import { pagedList } from "../ui/list.js";
import { badge, countTile, link, meter, namespaceLink, pageHeader, section, table, tile, when } from "../ui/widgets.js";
import { ceilingsSection } from "./ceilings.js";
import { claimTable, quotasOf, useColumns } from "./claims.js";

const adminBadge = ({ name }) => isAdminNamespace(name) && badge("admin");
const claimExpiry = ({ claim_expires_at: expiry }) => (expiry ? ["expires ", when(expiry)] : "never expires");

const columns = (namespaces) => ({
  Name: (namespace) => el("div.row", namespaceLink(namespace.name), adminBadge(namespace)),
  ...useColumns(namespaces),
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

/** What a namespace uses, and the limits of its claim. */
export function useTiles(namespace) {
  const resources = Object.entries(RESOURCES).map(([name, label]) => {
    const used = namespace[`used_${name}`];
    const limit = namespace[`limit_${name}`];
    const note = limit === null ? "no limit" : `of ${amount(limit, name)}`;
    return tile(`${label} in use`, amount(used, name), note, limit > 0 && meter(used, limit));
  });
  const quotas = quotasOf(namespace).map(countTile);
  const claim = namespace.claim_enforcement && tile("Claim", namespace.claim_enforcement, claimExpiry(namespace));
  return el("div.tiles", resources, quotas, claim);
}

const keyTable = (keys) =>
  table(keys, (key) => key.name, {
    Name: (key) => el("div.row", el("b", key.name), isOwnKey(key) && badge("this session")),
    Access: accessOf,
    State: ({ state, former_ends_at: formerEnd }) => [
      badge(state),
      formerEnd && el("small", "its previous secret ends ", when(formerEnd)),
    ],
    Created: (key) => when(key.created_at),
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
    const namespace = await get(path);
    return [
      pageHeader(namespace.name, adminBadge(namespace), deleteNamespaceButton(name)),
      section("Use", useTiles(namespace), el("div.row", owned("Instances"), owned("Snapshots"))),
      may("GET /auth/namespaces/{namespace}/keys") &&
        listSection("Keys", `${path}/keys`, {
          draw: keyTable,
          none: "It has no key, so nobody can sign in to it.",
          aside: createKeyButton(name),
        }),
      may("GET /auth/namespaces/{namespace}/claims") &&
        listSection("Claims", `${path}/claims`, {
          draw: (claims) => claimTable(claims, { withNamespace: false }),
          none: ["It has reserved no capacity. See ", el("code", "fleet claim create --help"), "."],
        }),
      await ceilingsSection(name),
      section("Events", eventList(path)),
    ];
  }
  return live(content, { seconds: 5 });
}
