// The disks of an instance.

import { addDiskButton, diskActions } from "../actions/disk.js";
import { ROOT, devicePath, disksOf } from "../lib/disks.js";
import { el, nodesOf } from "../lib/dom.js";
import { amount } from "../lib/format.js";
import { badge, copyable, empty, section, table } from "../ui/widgets.js";

export function instanceDisks(instance) {
  if (instance.external || instance.origin === "adopted" || instance.state === "deleted") return null;
  const disks = disksOf(instance);
  const actions = (disk) => nodesOf(diskActions(instance, disk));
  const isChanging = (name) => instance.unconfirmed_disks.includes(name);
  const list = table(disks, (disk) => disk.name, {
    Name: ({ name }) => el("div.row", el("b", name), isChanging(name) && badge("changing", "busy")),
    Size: (disk) => amount(disk.size_gb, "disk_gb"),
    Pool: (disk) => disk.pool,
    Snapshots: (disk) => (disk.snapshot ? "included" : "left out"),
    "In the guest": ({ name }) => name !== ROOT && copyable(devicePath(name, instance.sata_disks?.includes(name))),
    Actions: disks.some((disk) => actions(disk).length) && ((disk) => el("div.row", actions(disk))),
  });
  const move = instance.disk_move;
  const moving = move && el("p", `Disk ${move.disk} is moving from the pool ${move.from_pool} to ${move.to_pool}.`);
  return section("Disks", [moving, disks.length ? list : empty("No disks.")], addDiskButton(instance));
}
