// How to reach a guest: its addresses, and the line that logs in to it.

import { addressesOf, sshEndpoint } from "../lib/addresses.js";
import { el } from "../lib/dom.js";
import { size } from "../lib/format.js";
import { copyable, nodeLink } from "./widgets.js";

const NAT_PREFIX = "192.168.122."; // of libvirt's network `default`

const soft = (text) => el("p.soft", text);

function addressLines(instance) {
  const addresses = addressesOf(instance);
  if (addresses.length) return addresses.map((address) => el("p", copyable(address)));
  return soft(instance.state === "running" ? "The guest has reported none." : "None.");
}

/** A disk that fleet has not made from an image may hold keys of its own. */
const mayHaveKey = ({ ssh_keys: keys, user_data_sha256: userData, snapshot, rescue, origin }) =>
  keys.length > 0 || userData || snapshot || rescue || origin !== "created";

function reachNote({ address, port }) {
  if (port) return (address.startsWith("127.") || address === "::1") && "This works only on its node.";
  return address.startsWith(NAT_PREFIX) && "It is behind its node's NAT. From other machines, add -J USER@NODE.";
}

function loginLines(instance) {
  if (instance.state !== "running") return soft("The guest is not running.");
  if (!mayHaveKey(instance)) return soft("It was given no SSH key. Use the console.");
  const endpoint = sshEndpoint(instance);
  if (!endpoint) return soft("SSH needs an address. Use the console.");
  const port = endpoint.port ? `-p ${endpoint.port} ` : "";
  return [el("p", copyable(`ssh ${port}root@${endpoint.address}`)), el("small", reachNote(endpoint))];
}

export function accessCard(instance) {
  const part = (title, ...content) => el("div", { key: title, "data-part": title }, el("small", title), content);
  return el(
    "div.card.access",
    part("Address", addressLines(instance)),
    part("Log in", loginLines(instance)),
    part(
      "Size",
      el("p", size({ ...instance, ...instance.pending_resize?.current })),
      instance.node && el("small", "on ", nodeLink(instance.node)),
    ),
  );
}
