// The fields of a snapshot schedule, for a create and an update.

import { INTEGER, OFF, TIME } from "../lib/types.js";

export const scheduleFields = ({ snapshot_every_seconds: seconds, snapshot_keep: keep, snapshot_policy: use } = {}) => [
  {
    name: "snapshot_every_seconds",
    label: "Snapshot every",
    type: TIME,
    value: seconds,
    placeholder: "as the policy says",
    hint: "Such as 24h.",
  },
  {
    name: "snapshot_keep",
    label: "Snapshots to keep",
    type: INTEGER,
    value: keep,
    placeholder: "7",
    hint: "Only scheduled ones count.",
  },
  { name: "snapshot_policy", label: "Leave out of the snapshot policy", type: OFF, value: use },
];
