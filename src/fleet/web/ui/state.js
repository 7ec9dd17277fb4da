// An instance's state, with what qualifies it.

import { pauseCause } from "../sentences/pause-causes.js";
import { badge, notice } from "./widgets.js";

function pauseText(reason) {
  const advice = reason === "io_error" ? " Resume it when there is room." : "";
  return `The guest is paused: ${pauseCause(reason)}.${advice}`;
}

const offlineMarks = ({ offline_pools: pools = [], offline_networks: networks = [] }) => [
  ...pools.map((name) => `pool ${name} offline`),
  ...networks.map((name) => `network ${name} offline`),
];

export function stateBadges(instance) {
  const { state, error, panicked, rescue, node_missing: isMissing } = instance;
  const offline = offlineMarks(instance);
  const isInDoubt = state === "running" && (panicked || isMissing || offline.length > 0);
  return [
    isInDoubt ? badge(state, "") : badge(state),
    state === "stopped" && Boolean(error) && badge("failed", "bad"),
    panicked && badge("panicked", "bad"),
    rescue && badge(rescue.is_over ? "rescue ends" : "rescue", "warn"),
    isMissing && badge("node missing", "bad"),
    ...offline.map((mark) => badge(mark, "bad")),
  ];
}

export function stateNotice(instance) {
  const { pause_reason: reason, panicked, rescue, node_missing: isMissing } = instance;
  const { offline_pools: pools = [], offline_networks: networks = [] } = instance;
  if (isMissing) return notice("bad", "Its node has stopped reporting. The state is the last known one.");
  if (pools.length) {
    return notice("bad", `Its node has lost pool ${pools.join(", ")}, so the guest cannot use its disks there.`);
  }
  if (networks.length) return notice("bad", `Network ${networks.join(", ")} has no carrier on its node.`);
  if (reason) return notice("warn", pauseText(reason));
  if (rescue && !rescue.is_over) {
    const disk = "Its own root disk is /dev/disk/by-id/virtio-root.";
    return notice("warn", `The guest is in a rescue with the image ${rescue.image}. ${disk} A stop ends the rescue.`);
  }
  return panicked && notice("bad", "Its kernel has panicked. Unless it reboots by itself, it needs a hard reboot.");
}
