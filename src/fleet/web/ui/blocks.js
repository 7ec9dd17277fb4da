// A node on Ceph's blocklist.

import { el } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { notice } from "./widgets.js";

const STATES = { pending: "is to be put on", blocked: "is on", lifting: "is being taken off" };

export function blockNotice({ name, state, addresses, removed, reason }) {
  const wayOut = removed
    ? ["The node is removed. Once its host is off, run ", el("code", `fleet node unblock ${name} --fenced`), "."]
    : ["fleet lifts the block when the node has returned, and has ended its old guests."];
  return notice(
    reason ? "bad" : "warn",
    `${name} ${STATES[state]} Ceph's blocklist (${addresses.join(", ")}). `,
    reason && `${sentence(`This is held up: ${reason}`)} `,
    state !== "lifting" && wayOut,
  );
}
