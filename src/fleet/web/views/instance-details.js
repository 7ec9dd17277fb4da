// All that fleet knows of an instance, for its tab Details.

import { networksButton } from "../actions/interfaces.js";
import { rateLines } from "../actions/rates.js";
import { virtualHardwareLines } from "../actions/virtual-hardware.js";
import { settingsOf } from "../lib/addresses.js";
import { el } from "../lib/dom.js";
import { cpuList, duration, size } from "../lib/format.js";
import { TIME } from "../lib/types.js";
import { copyable, facts, jsonFold, namespaceLink, nodeLink, section, when } from "../ui/widgets.js";

const lines = (texts) => texts.map((text) => el("p", copyable(text)));

function fixedAddresses(network, fixed) {
  const settings = settingsOf(fixed).map(([key, value]) => el("p", `${key} `, copyable(value)));
  return [el("p", el("b", network)), settings];
}

const networkInterface = (network, { addresses, floating, filtered, basic_filter: hasBasic, gateways, dns }) => [
  el("p", el("b", network), filtered ? ", filtered" : hasBasic ? ", basic filter" : ", unfiltered"),
  addresses.map((address) => el("p", copyable(address))),
  floating.map((address) => el("p", "floating ", copyable(address))),
  gateways.map((address) => el("p", `gateway ${address}`)),
  dns.map((address) => el("p", `DNS ${address}`)),
];

const heldHardware = ({ cell, cores, devices }) => ({
  "NUMA cell": cell,
  "Host CPUs": cpuList(cores.flat()),
  Devices: devices.map(({ name, address }) => el("p", `${name} at `, copyable(address))),
});

const machine = (instance) =>
  facts({
    UUID: copyable(instance.uuid),
    Namespace: namespaceLink(instance.namespace),
    Node: nodeLink(instance.node),
    Size: size({ ...instance, ...instance.pending_resize?.current }),
    Sleeps: instance.sleep_after_idle_seconds > 0 && `when idle for ${duration(instance.sleep_after_idle_seconds)}`,
    "Shutdown timeout": !instance.external && TIME.show(instance.shutdown_seconds),
    "Rate limits": rateLines(instance),
    Restarts: instance.restart === "on-failure" && "after a crash or a kernel panic",
    GPUs: [`${instance.gpu_kind} ${instance.gpu_profile}`.trim(), lines(instance.gpu_uuids)],
    ...(instance.hardware && heldHardware(instance.hardware)),
    ...virtualHardwareLines(instance),
    Origin: instance.origin !== "created" && instance.origin,
    Created: [when(instance.created_at), instance.created_by && ` by ${instance.created_by}`],
  });

function network(instance, nameOf) {
  const list = facts({
    Networks: instance.networks.map(nameOf).join(", "),
    "Reported addresses": lines(instance.addresses),
    "MAC addresses": lines(instance.mac_addresses),
    Interfaces: instance.interfaces.map((one) => networkInterface(nameOf(one.network), one)),
    "Fixed addresses": Object.entries(instance.fixed_addresses).map(([name, one]) => fixedAddresses(nameOf(name), one)),
    Ports: Object.entries(instance.ports).map(([port, address]) => el("p", `${port} at `, copyable(address))),
  });
  return list.hasChildNodes() ? list : el("p.soft", "No network is named, and its node has reported none.");
}

export const instanceDetails = (instance, nameOfNetwork) => [
  section("Machine", el("div.card.two-columns", machine(instance))),
  section("Network", el("div.card.two-columns", network(instance, nameOfNetwork)), networksButton(instance)),
  el("section", jsonFold(instance)),
];
