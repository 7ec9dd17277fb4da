// An instance has the names of node networks, but users know them by the names of their cluster networks.

import { get, may } from "./api.js";

const NETWORKS_READ = 1000;

/** Return a function that gives a node network the name that users know. */
export async function networkNamer() {
  if (!may("GET /networks")) return (nodeNetwork) => nodeNetwork;
  const { items } = await get("/networks", { limit: NETWORKS_READ }).catch(() => ({ items: [] }));
  const names = new Map(items.map((network) => [network.node_network, network.name]));
  return (nodeNetwork) => names.get(nodeNetwork) ?? nodeNetwork;
}
