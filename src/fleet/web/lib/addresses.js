// Addresses as text. The form field for `fixed_addresses` has one network per line, in the syntax of `--network`.

import { amount } from "./format.js";

const LISTS = { address: "addresses", gateway: "gateways", dns: "dns", search: "search" };
export const LIST_KEYS = Object.keys(LISTS);

function parseSettings(settings) {
  const fixed = {};
  for (const setting of settings) {
    const [, key, value] = setting.match(`^(${LIST_KEYS.join("|")}|mac)=(.+)$`) ?? [];
    if (!key) throw new Error(`${setting} is not ${LIST_KEYS.join("=, ")}= or mac= with a value`);
    if (key === "mac" && fixed.mac) throw new Error("An interface has only one mac");
    if (key === "mac") fixed.mac = value;
    else fixed[LISTS[key]] = [...(fixed[LISTS[key]] ?? []), value];
  }
  return fixed;
}

/** The addresses on one network as pairs, such as ["gateway", "192.0.2.1"]. */
export function settingsOf(fixed) {
  const pairs = Object.entries(LISTS).flatMap(([key, list]) => (fixed[list] ?? []).map((value) => [key, value]));
  return fixed.mac ? [...pairs, ["mac", fixed.mac]] : pairs;
}

export const FIXED_ADDRESSES = {
  rows: 2,
  parse(text) {
    const networks = new Map();
    for (const line of text.split(/\s*\n\s*/)) {
      const [network, ...settings] = line.split(/[\s,]+/).filter(Boolean);
      if (!network || network.includes("=")) throw new Error("Start each line with the network's name");
      if (networks.has(network)) throw new Error("Give each network once");
      networks.set(network, parseSettings(settings));
    }
    return Object.fromEntries(networks);
  },
  show: (networks) =>
    Object.entries(networks)
      .map(([network, fixed]) => [network, ...settingsOf(fixed).map((pair) => pair.join("="))].join(","))
      .join("\n"),
};

/** As on the command line, naming an address on a network also joins that network. */
export function withFixedNetworks(body) {
  if (!body.fixed_addresses) return body;
  const named = body.networks ?? [];
  const others = Object.keys(body.fixed_addresses).filter((network) => !named.includes(network));
  return { ...body, networks: [...named, ...others] };
}

/** An IPv6 range can have more addresses than a number holds exactly. */
export const addressCount = (count) => (count > 1e9 ? "over a billion" : amount(count));

const givenAddresses = ({ interfaces }) =>
  interfaces.flatMap(({ addresses }) => addresses.map((address) => address.split("/")[0]));

/** Those that fleet gave the instance come first. */
export const addressesOf = (instance) => [...new Set([...givenAddresses(instance), ...instance.addresses])];

/** The `address` for SSH, with a `port` if the node forwards one. The order is that of `fleet instance ssh`. */
export function sshEndpoint(instance) {
  const [, host, port] = instance.ports[22]?.match(/^\[?(.*?)\]?:(\d+)$/) ?? [];
  if (port && !givenAddresses(instance).length) return { address: host, port };
  const [address] = addressesOf(instance);
  return address && { address };
}
