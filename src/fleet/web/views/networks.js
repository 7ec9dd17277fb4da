// The cluster networks, and one network with its interfaces. A tenant has those that it may join.

import { createNetworkButton, networkButtons } from "../actions/network.js";
import { addressCount } from "../lib/addresses.js";
import { get, session } from "../lib/api.js";
import { el } from "../lib/dom.js";
import { amount } from "../lib/format.js";
import { live } from "../lib/live.js";
import { filterBar, pagedList } from "../ui/list.js";
import {
  badge,
  copyable,
  facts,
  instanceLink,
  link,
  meter,
  namespaceLink,
  pageHeader,
  section,
  table,
  warningsOf,
  when,
} from "../ui/widgets.js";

const FILTERED = { filtered: "true", unfiltered: "false" };

const lines = (...texts) => texts.filter(Boolean).map((text) => el("p", copyable(text)));
const members = ({ namespaces }) => (namespaces.length ? el("div.row", namespaces.map(namespaceLink)) : "all");
const filterBadge = (isOn) => (isOn ? badge("filtered", "good") : badge("unfiltered", "warn"));
const newGuests = ({ range, filter }) => (filter && !range ? badge("basic filter") : filterBadge(filter));

function rangeUse({ range, addresses_used: used, addresses_total: total }) {
  if (!range) return el("small", "no range");
  return el("div.usage", el("small", `${amount(used)} of ${addressCount(total)}`), meter(used, total));
}

const networkTable = (networks) =>
  table(networks, (network) => network.name, {
    Name: ({ name }) => link(name, `networks/${name}`),
    "Node network": (network) => network.node_network,
    Subnet: (network) => lines(network.subnet, network.second_subnet),
    Addresses: rangeUse,
    Namespaces: members,
    "New guests": newGuests,
  });

export const networksView = () => [
  pageHeader("Networks", null, createNetworkButton()),
  pagedList({
    seconds: 5,
    load: (cursor) => get("/networks", { limit: 25, cursor }),
    draw: networkTable,
    none: "No cluster networks found. Tenants can join only NAT networks.",
  }),
];

const interfaceTable = (interfaces) =>
  table(interfaces, (one) => one.instance_uuid, {
    Instance: (one) => instanceLink(one.instance_uuid, one.name),
    Namespace: session?.admin && ((one) => one.namespace),
    State: (one) => badge(one.state),
    Addresses: (one) => [one.addresses.map(copyable), one.automatic && el("small", "automatic")],
    Filter: (one) => (one.basic_filter && !one.filtered ? badge("basic filter") : filterBadge(one.filtered)),
  });

export function networkView(name) {
  async function summary() {
    const network = await get(`/networks/${name}`);
    const settings = facts({
      "Node network": network.node_network,
      Namespaces: members(network),
      Subnet: lines(network.subnet, network.second_subnet),
      Gateway: lines(network.gateway, network.second_gateway),
      "DNS servers": lines(...network.dns),
      Range: lines(network.range, network.second_range),
      Excluded: lines(...network.exclude),
      Addresses: rangeUse(network),
      "New guests": newGuests(network),
      Created: when(network.created_at),
    });
    return [
      pageHeader(network.name, null, networkButtons(network)),
      section("Settings", el("div.stack", warningsOf(network), el("div.card", settings))),
    ];
  }
  const interfaces = pagedList({
    seconds: 10,
    load: (cursor, { only }) => get(`/networks/${name}/interfaces`, { limit: 25, cursor, filtered: FILTERED[only] }),
    draw: interfaceTable,
    none: "No interfaces found.",
  });
  const filters = filterBar({ name: "only", label: "Show", choices: Object.keys(FILTERED), unset: "all" });
  return [live(summary, { seconds: 5 }), section("Interfaces", [filters, interfaces])];
}
