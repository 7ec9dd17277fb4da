// The drives of an instance, and their CD-ROMs.

import { driveActions, startFromCdromButton } from "../actions/cdrom.js";
import { el, nodesOf } from "../lib/dom.js";
import { empty, link, section, table } from "../ui/widgets.js";

const DRIVES = [1, 2];

export function instanceDrives(instance) {
  if (instance.external || instance.origin === "adopted" || instance.state === "deleted") return null;
  const slots = DRIVES.map((drive) => ({ drive, cdrom: instance.cdroms[drive - 1] }));
  const actions = (slot) => nodesOf(driveActions(instance, slot));
  if (!instance.virtual_hardware.drives) return section("Drives", empty("No drives."), actions(slots[0]));
  const list = table(slots, (slot) => slot.drive, {
    Drive: ({ drive }) => el("b", `Drive ${drive}`),
    "CD-ROM": ({ cdrom }) => (cdrom ? link(cdrom, `images/${encodeURIComponent(cdrom)}`) : "empty"),
    Actions: slots.some((slot) => actions(slot).length) && ((slot) => el("div.row", actions(slot))),
  });
  return section("Drives", list, startFromCdromButton(instance));
}
