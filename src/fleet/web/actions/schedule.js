// The fields of a snapshot schedule, for a create and an update.

import { INTEGER, TIME } from "../lib/types.js";

export const scheduleFields = ({ snapshot_every_seconds: seconds, snapshot_keep: keep } = {}) => [
  {
    name: "snapshot_every_seconds",
    label: "Snapshot every",
    type: TIME,
    value: seconds,
    placeholder: "never",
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
];
