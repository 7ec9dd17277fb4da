// An instance's state, with what qualifies it.

import { badge, notice } from "./widgets.js";

const PAUSES = {
  user: "Somebody has paused the guest on its node.",
  io_error: "Its node cannot write its disk, which is usually full. Resume the guest when there is room.",
  suspended: "The guest has suspended itself to memory.",
  panicked: "Its kernel has panicked.",
  shutting_down: "The guest has powered off, but its process does not end.",
};

export const pauseText = (reason) => PAUSES[reason] ?? `libvirt has paused the guest, with the reason ${reason}.`;

export function stateBadges({ state, panicked, rescue, node_missing: isMissing }) {
  const isInDoubt = state === "running" && (panicked || isMissing);
  return [
    isInDoubt ? badge(state, "") : badge(state),
    panicked && badge("panicked", "bad"),
    rescue && badge(rescue.is_over ? "rescue ends" : "rescue", "warn"),
    isMissing && badge("node missing", "bad"),
  ];
}

export function stateNotice({ pause_reason: reason, panicked, rescue, node_missing: isMissing }) {
  if (isMissing) return notice("bad", "Its node has stopped reporting. The state is the last known one.");
  if (reason) return notice("warn", pauseText(reason));
  if (rescue && !rescue.is_over) {
    const disk = "Its own root disk is /dev/disk/by-id/virtio-root.";
    return notice("warn", `The guest is in a rescue with the image ${rescue.image}. ${disk} A stop ends the rescue.`);
  }
  return panicked && notice("bad", "Its kernel has panicked. Unless it reboots by itself, it needs a hard reboot.");
}
