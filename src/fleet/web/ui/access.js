// How to reach a guest: its addresses, and the line that logs in to it.

import { addressesOf, sshEndpoint } from "../lib/addresses.js";
import { el } from "../lib/dom.js";
import { size } from "../lib/format.js";
import { copyable, nodeLink } from "./widgets.js";

const NAT_PREFIX = "192.168.122."; // of libvirt's network `default`

const soft = (text) => el("p.soft", text);

function addressLines(instance) {
  const addresses = addressesOf(instance);
  const forwarded = Object.entries(instance.ports).map(([port, at]) => el("p.soft", `port ${port} at `, copyable(at)));
  if (addresses.length) return [addresses.map((address) => el("p", copyable(address))), forwarded];
  return soft(instance.state === "running" ? "The guest has reported none." : "None.");
}

/** Returns why fleet offers no SSH login, or null. `cli/instances/login.py` has the same rules. */
function withoutLogin(instance) {
  const unknown = "fleet knows of no login. Use the screen.";
  if (instance.rescue && !instance.rescue.is_over) return null;
  if (instance.origin === "adopted" || instance.virtual_hardware?.seed === false) return unknown;
  if (instance.ssh_keys.length > 0 || instance.user_data_sha256) return null;
  const isFresh = instance.origin === "created" && instance.image && !instance.snapshot;
  return isFresh ? "It was given no SSH key. Use the screen or the console." : unknown;
}

function reachNote({ address, port }) {
  if (port) return (address.startsWith("127.") || address === "::1") && "This works only on its node.";
  return address.startsWith(NAT_PREFIX) && "It is behind its node's NAT. From other machines, add -J USER@NODE.";
}

function loginLines(instance) {
  if (instance.state !== "running") return soft("The guest is not running.");
  const reason = withoutLogin(instance);
  if (reason) return soft(reason);
  const endpoint = sshEndpoint(instance);
  if (!endpoint) return soft("SSH needs an address. Use the console.");
  const port = endpoint.port ? `-p ${endpoint.port} ` : "";
  return [el("p", copyable(`ssh ${port}root@${endpoint.address}`)), el("small", reachNote(endpoint))];
}

export function accessCard(instance, consoleLink) {
  const part = (title, ...content) => el("div", { key: title, "data-part": title }, el("small", title), content);
  return el(
    "div.card.access",
    part("Address", addressLines(instance)),
    part("Log in", loginLines(instance), consoleLink && el("div", el("small", consoleLink))),
    part(
      "Size",
      el("p", size({ ...instance, ...instance.pending_resize?.current })),
      instance.node && el("small", "on ", nodeLink(instance.node)),
    ),
  );
}
