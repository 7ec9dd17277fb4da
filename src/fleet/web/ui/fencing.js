// Runs of a node's fence agent.

import { get } from "../lib/api.js";
import { el, withCode } from "../lib/dom.js";
import { sentence } from "../lib/format.js";
import { live } from "../lib/live.js";
import { workBadge } from "./operation.js";
import { link, notice, table, when } from "./widgets.js";

const ACTIONS = { off: "Power off", check: "Test", block: "Block in Ceph", read: "Read the power" };

export const fencingTable = (fencings) =>
  table(fencings, (fencing) => fencing.id, {
    Action: ({ action, by }) => [el("b", ACTIONS[action] ?? action), el("small", by ?? "automatic")],
    State: ({ state, reason }) => [workBadge(state), reason && el("small.bad", withCode(reason))],
    Power: ({ power }) => power ?? "–",
    Evacuation: fencings.some((fencing) => fencing.task_id) && (({ task_id: id }) => id && link("Show", `tasks/${id}`)),
    Started: (fencing) => when(fencing.created_at),
  });

function progress({ node, state, reason, power }) {
  if (state === "done" && !power) return notice("good", `fleet can reach Ceph's blocklist for ${node}.`);
  if (state === "done") return notice("good", `The agent reads ${node} as ${power}.`);
  if (reason) return notice("bad", sentence(reason));
  const note = state === "requested" ? "Waiting for the reconciler." : "The agent is running.";
  return el("div.row", workBadge(state), el("small", `${note} It continues if you close this dialog.`));
}

export const followFencing = ({ id }) => live(async () => progress(await get(`/fencings/${id}`)), { seconds: 1 });
