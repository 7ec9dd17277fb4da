// The search for instances.

import { batchActions } from "../actions/batch.js";
import { addressesOf } from "../lib/addresses.js";
import { get, may, session } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { size } from "../lib/format.js";
import { go } from "../lib/route.js";
import { cpuUseCell, cpuUseReader } from "../ui/guest-load.js";
import { filterBar, pagedList } from "../ui/list.js";
import { RowSelection } from "../ui/selection.js";
import { stateBadges } from "../ui/state.js";
import { button, chips, copyable, instanceLink, link, nodeLink, pageHeader, table, when } from "../ui/widgets.js";

const ADDRESSES_SHOWN = 2;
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

function nameCell({ uuid, name, error, ...rest }, brief) {
  return [
    instanceLink(uuid, name),
    el("small", brief ? size(rest) : copyable(uuid)),
    error && el("small.bad", withCode(error)),
  ];
}

function addressCell(instance) {
  const addresses = addressesOf(instance);
  const more = addresses.length - ADDRESSES_SHOWN;
  return [addresses.slice(0, ADDRESSES_SHOWN).map(copyable), more > 0 && el("small", `and ${more} more`)];
}

export const instanceTable = (instances, { brief = false, selection } = {}) =>
  table(instances, (instance) => instance.uuid, {
    Name: (instance) => el("div.selectable", selection?.checkbox(instance), el("div", nameCell(instance, brief))),
    State: (instance) => el("div.row", stateBadges(instance)),
    Namespace: !brief && session?.admin && (({ namespace }) => namespace),
    Node: ({ node }) => nodeLink(node),
    Addresses: !brief && addressCell,
    "CPU use": !brief && cpuUseCell,
    Size: !brief && size,
    Tags: !brief && tagLinks,
    Created: (instance) => when(instance.created_at),
  });

export function instancesView() {
  const actions = batchActions();
  const selection = actions.length ? new RowSelection(actions) : null;
  const withCpuUse = cpuUseReader();
  const list = pagedList({
    load: (cursor, { search, tag = "", node, state, namespace }) =>
      get("/instances", { limit: 25, cursor, search, tag: tag.split(/\s*,\s*/), node, state, namespace }),
    draw: (instances) => instanceTable(withCpuUse(instances), { selection }),
    none: "No instances found.",
  });
  return [
    pageHeader("Instances", null, createButton()),
    filterBar(
      { name: "search", label: "Name or uuid" },
      { name: "tag", label: "Tags", placeholder: "role=db, prod" },
      { name: "node", label: "Node" },
      { name: "state", label: "State", choices: STATES },
      session.admin && { name: "namespace", label: "Namespace" },
    ),
    selection?.around(list) ?? list,
  ];
}
