// The search for instances.

import { get, may, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { size } from "../lib/format.js";
import { go } from "../lib/route.js";
import { filterBar, pagedList } from "../ui/list.js";
import { stateBadges } from "../ui/state.js";
import { button, chips, copyable, instanceLink, link, nodeLink, pageHeader, table, when } from "../ui/widgets.js";

const STATES = [
  "pending",
  "creating",
  "running",
  "paused",
  "stopped",
  "sleeping",
  "error",
  "lost",
  "deleting",
  "deleted",
];

export const createButton = () => may("POST /instances") && button("Create instance", () => go("create"), "primary");
export const tagLinks = ({ tags }) => chips(tags, (tag) => link(tag, "instances", { tag }));

export const instanceTable = (instances, { brief = false } = {}) =>
  table(instances, (instance) => instance.uuid, {
    Name: ({ uuid, name, error, ...rest }) => [
      instanceLink(uuid, name),
      el("small", brief ? size(rest) : copyable(uuid)),
      error && el("small.bad", error),
    ],
    State: (instance) => el("div.row", stateBadges(instance)),
    Namespace: !brief && session?.admin && (({ namespace }) => namespace),
    Node: ({ node }) => nodeLink(node),
    Size: !brief && size,
    Tags: !brief && tagLinks,
    Created: (instance) => when(instance.created_at),
  });

export const instancesView = () => [
  pageHeader("Instances", null, createButton()),
  filterBar(
    { name: "search", label: "Name or uuid" },
    { name: "tag", label: "Tags", placeholder: "role=db, prod" },
    { name: "node", label: "Node" },
    { name: "state", label: "State", choices: STATES },
    session.admin && { name: "namespace", label: "Namespace" },
  ),
  pagedList({
    load: (cursor, { search, tag = "", node, state, namespace }) =>
      get("/instances", { limit: 25, cursor, search, tag: tag.split(/\s*,\s*/), node, state, namespace }),
    draw: instanceTable,
    none: "No instances found.",
  }),
];
