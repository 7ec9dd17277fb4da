// The events in the life of an instance, of its guest, its disks and its snapshots.

import { counted, duration, fileSize } from "../lib/format.js";
import { pauseCause } from "./pause-causes.js";
import {
  after,
  because,
  changes,
  disk,
  from,
  listed,
  memory,
  named,
  on,
  phrase,
  sizeOf,
  to,
  words,
} from "./phrases.js";

const ofSize = phrase(" of ", disk);
const inPool = phrase(" in the pool ");
const fromSize = phrase(" from ", disk);
const toSize = phrase(" to ", disk);
const dataLost = phrase(". Data lost: ");
const ofDrive = (drive) => (drive ? `drive ${drive}` : "a drive");
const ofOther = phrase(", which was taken of ");

const OPERATIONS = {
  migrate: "migration",
  evacuate: "evacuation",
  sleep: "change to sleep",
  add_disk: "addition of a disk",
  resize_disk: "resize of a disk",
  remove_disk: "removal of a disk",
  move_disk: "move of a disk",
  change_disc: "change of a disc",
  repair_disks: "repair of the disks",
  revive: "revival",
  end_rescue: "end of the rescue",
  clean: "clean-up",
};
const operation = (kind = "operation") => OPERATIONS[kind] ?? words(kind);

const EVACUATIONS = {
  restart: " and restarted from its shared disks",
  restore: " and restored from a snapshot",
  rebuild: " and rebuilt from its image",
  create: " and created there",
};

const DETACHMENTS = {
  port_closed: "the guest has stopped or moved",
  taken_over: "someone else has attached",
  key_ended: "the key has ended",
  reader_stalled: "the client stopped reading",
  api_stopped: "the API has stopped",
  database_lost: "the database did not answer",
  hypervisor_lost: "the hypervisor did not answer",
  peer_lost: "the node's worker did not answer",
  queue_lost: "Redis has failed",
  queue_forbids: "a Redis account lacks its rule",
  bad_frame: "the node broke the protocol",
};

function updated({ changed = [], before, after: now }) {
  const withoutValues = changed.filter((name) => !(name in (now ?? {}))).map(words);
  return `The instance was changed${because([changes(before, now), ...withoutValues].filter(Boolean).join("; "))}`;
}

function deleteRequested({ unplaced, external, lost }) {
  // Such an instance has no guest that a node could delete first.
  return unplaced || external || lost ? "The instance was deleted" : "The deletion of the instance was requested";
}

export const INSTANCES = {
  "instance created": ({ node }) => `The guest was created and started${on(node)}`,
  "instance create failed": ({ node, error }) => `The guest could not be created${on(node)}${because(error)}`,
  "instance has nothing to boot": () => "The instance has no image, so its guest has nothing to boot",
  "fleet will not create the machine: its node has no worker": ({ node = "its node" }) =>
    `No guest will be created, because ${node} has no worker`,
  "the create waits for the node's worker, which has never reported": ({ node = "its node" }) =>
    `The create waits for the worker of ${node}, which has never reported`,
  "instance adopted": ({ node }) => `A guest that was found${on(node)} became this instance`,
  "instance start requested": ({ cause }) => `A start was requested${phrase(", because ")(cause)}`,
  "instance started": ({ node }) => `The guest started${on(node)}`,
  "instance stop requested": ({ force }) => (force ? "A power cut was requested" : "A stop was requested"),
  "instance stopped": ({ node }) => `The guest stopped${on(node)}`,
  "guest did not shut down, so its power was cut": ({ cause, shutdown_seconds: seconds }) =>
    cause === "crashed"
      ? "The guest had crashed, so its power was cut"
      : `The guest did not shut down ${seconds ? `within ${duration(seconds)}` : "in time"}, so its power was cut`,
  "instance reboot requested": ({ force }) => (force ? "A hard reboot was requested" : "A reboot was requested"),
  "instance rebooted": ({ node }) => `The guest rebooted${on(node)}`,
  "instance delete requested": deleteRequested,
  "instance updated": updated,
  "instance got the present settings of its networks": ({ networks = {} }) =>
    `The guest got the present gateway and DNS servers of ${Object.keys(networks).join(", ") || "its networks"}`,
  "instance got new UEFI variables": () => "The guest got new UEFI variables",
  "instance updated against its own constraints": () => "A forced change added rules that do not hold on its node",
  usage: ({ "rss kb": resident, "actual kb": allocated }) =>
    resident && allocated
      ? `The guest used ${memory(resident / 1024)} of its node's memory, with ${memory(allocated / 1024)} allocated`
      : "The guest's use of memory was measured",

  "operation attempt failed": ({ kind, attempt, error, retry_in_seconds: seconds }) =>
    `Attempt${named(attempt)} at the ${operation(kind)} failed, and is repeated${after(seconds)}${because(error)}`,
  "operation waits": ({ kind, error }) => `The ${operation(kind)} has to wait${because(error)}`,
  "operation failed": ({ kind, node, error }) => `The ${operation(kind)} failed${on(node)}${because(error)}`,
  "operation cancel requested": ({ kind }) => `A request was made to cancel the ${operation(kind)}`,
  "operation cancelled": ({ kind, error }) => `The ${operation(kind)} was cancelled${because(error)}`,
  "operation retried": ({ kind }) => `The failed ${operation(kind)} was started again`,

  "instance migrate requested": () => "A migration was requested",
  "migration cancel requested": () => "A request was made to cancel the migration",
  "migration finish requested": () => "The migration was told to finish now, with a longer pause",
  "instance migrated": ({ node, previous_node: source }) => `The instance moved${from(source)}${to(node)}`,
  "machine type changed": ({ old, new: now }) =>
    `The machine type changed${phrase(" from ")(old)}${phrase(" to ")(now)}`,
  "devices replaced": ({ node, data_lost: lost }) => `The guest got other devices${on(node)}${dataLost(lost)}`,
  "cores and pages chosen anew": ({ error }) => `The guest got other cores and huge pages${because(error)}`,
  "guest had failed before its node was lost": ({ error }) =>
    `The guest had failed before its node was lost${because(error)}`,
  "instance lost with its node": ({ node }) => `The instance was lost with its node${named(node)}`,
  "instance returned with its node": ({ node, state }) =>
    `The instance is back with its node${named(node)}${phrase(", and is ")(state)}`,
  "instance evacuated": ({ node, previous_node: source, method, data_lost: lost }) =>
    `The instance was evacuated${from(source)}${to(node)}${EVACUATIONS[method] ?? ""}${dataLost(lost)}`,
  "instance revival requested": ({ node }) => `The guest is to be made anew${phrase(" on ")(node)}`,
  "instance revived": ({ node, name }) =>
    `The guest was made anew${phrase(" on ")(node)}${phrase(", from the snapshot ")(name)}`,
  "old disk kept after an evacuation": ({ path }) =>
    `The disk from before the evacuation was kept${phrase(" at ")(path)}, and fleet will not delete it`,

  "disc change requested": ({ drive, image }) =>
    image ? `The disc ${image} is to go into ${ofDrive(drive)}` : `The disc in ${ofDrive(drive)} is to be ejected`,
  "disc inserted": ({ drive, image }) => `The disc${named(image)} was inserted into ${ofDrive(drive)}`,
  "disc inserted for the next start": ({ drive, image }) =>
    `At its next start, the guest gets drives, with the disc${named(image)} in ${ofDrive(drive)}`,
  "disc ejected": ({ drive }) => `The disc in ${ofDrive(drive)} was ejected`,
  "disc is missing, so its drive is empty": ({ drive, image, error }) =>
    `The node could not get the disc${named(image)}, so ${ofDrive(drive)} is empty${because(error)}`,

  "instance resize requested": ({ target, migrates }) =>
    `A resize${to(sizeOf(target))} was requested${migrates ? ", which needs a move to another node" : ""}`,
  "instance resized live": ({ target }) => `The running guest was resized${to(sizeOf(target))}`,
  "instance resized for its next start": ({ target }) =>
    `The instance was resized${to(sizeOf(target))}, from its next start`,
  "pending resize ended": (payload) =>
    `The resize is no longer pending${phrase(", and the instance has ")(sizeOf(payload))}`,
  "guest took memory back": ({ memory_mb: mib }) =>
    `The guest took memory back${phrase(", and now counts with ", memory)(mib)}`,

  "instance recreate requested": ({ name, not_restored: lacking = [] }) =>
    `A recreate was requested${phrase(" from snapshot ")(name)}${phrase(". Not restored: ")(lacking.join("; "))}`,
  "instance replaced": ({ name }) => `An import replaced the guest${phrase(" with instance ")(name)}`,
  "instance fork requested": () => "A fork of the instance was requested",
  "instance forked": ({ node }) => `The instance started${on(node)} as a fork of another one`,
  "fork takes the disks of its source": () => "The fork got the disks that its source has now",
  "fork takes the size of its source": (payload) => `The fork got the size of its source${because(sizeOf(payload))}`,

  "instance sleep requested": ({ idle_seconds: seconds }) =>
    `The guest is put to sleep, because it has been idle${phrase(" for ", duration)(seconds)}`,
  "instance went to sleep": ({ node }) => `The guest went to sleep${on(node)}`,
  "instance restored from sleep": ({ node }) => `The guest woke up${on(node)}`,

  "guest powered itself off": () => "The guest powered itself off, and stays off",
  "guest was stopped on its node": ({ node }) => `The guest was stopped${on(node)}, but not by fleet`,
  "guest was started on its node": ({ node }) => `The guest was started${on(node)}, but not by fleet`,
  "guest was paused": ({ node, reason }) => `The guest was paused${on(node)}${because(reason && pauseCause(reason))}`,
  "guest was resumed on its node": ({ node }) => `The guest was resumed${on(node)}, but not by fleet`,
  "guest crashed": ({ node }) => `The guest crashed${on(node)}`,
  "guest was killed because its node ran out of memory": ({ node = "its node" }) =>
    `The guest was killed, because ${node} ran out of memory`,
  "guest kernel panicked": () => "The guest's kernel panicked",
  "instance restart scheduled": ({ seconds, attempt }) =>
    `The guest will be restarted${after(seconds)}${phrase(" (attempt ", String, ")")(attempt)}`,
  "instance is not restarted again": ({ attempts }) =>
    `The guest stays off, because it crashed again after ${attempts ? counted(attempts, "restart") : "each restart"}`,

  "console attached": () => "The serial console was opened",
  "console detached": ({ seconds, reason }) =>
    `The serial console was closed${after(seconds)}${because(DETACHMENTS[reason])}`,
  "screenshot taken": () => "A screenshot was taken",
  "keys sent": () => "Keys were sent to the guest",
  "screen opened": () => "The screen was opened",
  "screen closed": ({ seconds, reason }) => `The screen was closed${after(seconds)}${because(DETACHMENTS[reason])}`,

  "disk add requested": ({ disk: name, size_gb: gib, pool }) =>
    `A new disk${named(name)}${ofSize(gib)}${inPool(pool)} was requested`,
  "disk added": ({ disk: name, size_gb: gib, pool }) => `The disk${named(name)}${ofSize(gib)} was added${inPool(pool)}`,
  "disk added for the next start": ({ disk: name, size_gb: gib }) =>
    `The disk${named(name)}${ofSize(gib)} was added, and the guest gets it at its next start`,
  "disk resize requested": ({ disk: name, size_gb: gib, previous_size_gb: previous }) =>
    `A resize of the disk${named(name)}${fromSize(previous)}${toSize(gib)} was requested`,
  "disk resized": ({ disk: name, size_gb: gib, previous_size_gb: previous }) =>
    `The disk${named(name)} grew${fromSize(previous)}${toSize(gib)}`,
  "disk updated": ({ disk: name, snapshot }) =>
    `The disk${named(name)} is now ${snapshot ? "part of" : "left out of"} snapshots`,
  "disk remove requested": ({ disk: name }) => `The removal of the disk${named(name)} was requested`,
  "disk removed": ({ disk: name, size_gb: gib }) => `The disk${named(name)}${ofSize(gib)} was removed with its data`,
  "instance rescue requested": ({ image }) => `A rescue${phrase(" with the image ")(image)} was requested`,
  "rescue system started": ({ node }) => `The rescue system started${on(node)}`,
  "end of the rescue requested": ({ cause }) => `The end of the rescue was requested${phrase(", because ")(cause)}`,
  "rescue ended": () => "The rescue ended, and its temporary disk was freed",
  "disk move requested": ({ disk: name, pool }) =>
    `A move of the disk${named(name)}${phrase(" to the pool ")(pool)} was requested`,
  "disk moved": ({ disk: name, pool }) => `The disk${named(name)} was moved${phrase(" to the pool ")(pool)}`,
  "unused copy of a moved disk kept": () => "The move of a disk has left a copy, which stays until it is purged",
  "current copy of a disk found": ({ disk: name, pool }) =>
    `The current copy of the disk${named(name)} was found${inPool(pool)}`,
  "copy of a disk assumed current": ({ disk: name, pool }) =>
    `The copy of the disk${named(name)}${inPool(pool)} was declared the current one`,
  "disk repair requested": ({ cause }) => `The disks need a repair${phrase(", because ")(cause)}`,
  "disks repaired": ({ disks = [] }) => `The disks were repaired${because(listed(disks))}`,
  "disk attached as a new device, mount it again": ({ disk: name }) =>
    `The guest got the disk${named(name)} back as a new device, and must mount it again`,
  "missing disk added": ({ disk: name }) => `The missing disk${named(name)} was added again, and may be blank`,
  "disks were not deleted": () => "Some disks of the instance were left on its node",

  "instance snapshot requested": ({ name, by }) =>
    by ? `The snapshot${named(name)} was requested` : `The scheduled snapshot${named(name)} began`,
  "instance snapshot taken": ({ name, size_bytes: bytes }) =>
    `The snapshot${named(name)} was taken${phrase(" (", fileSize, ")")(bytes)}`,
  "scheduled snapshot postponed": ({ error }) => `The scheduled snapshot was put off${because(error)}`,
  "instance restore requested": ({ name, taken_of_name: other }) =>
    `A restore was requested from the snapshot${named(name)}${ofOther(other)}`,
  "instance restored": ({ name, taken_of_name: other, only_disks: disks }) =>
    disks
      ? `Only ${disks.join(", ")} came back from the snapshot${named(name)}${ofOther(other)}`
      : `The disks were replaced with the snapshot${named(name)}${ofOther(other)}`,
  "snapshot left the rotation": ({ name, disks }) =>
    `The schedule keeps the snapshot${named(name)} as its last copy of ${disks?.join(", ") ?? "a disk"}`,
  "snapshot imported": ({ name, size_bytes: bytes }) =>
    `The snapshot${named(name)} was imported${phrase(" (", fileSize, ")")(bytes)}`,
  "snapshot deleted": ({ name, reason }) =>
    `The snapshot${named(name)} was deleted${reason === "rotation" ? " to make way for a newer one" : ""}`,
  "snapshot damaged": ({ names }) => `A damaged file in the store spoils ${names?.join(", ") ?? "snapshots"}`,
  "snapshot repaired": ({ names }) => `A damaged file of ${names?.join(", ") ?? "snapshots"} is sound again`,
  "snapshot restored from its manifest": ({ name }) =>
    `The snapshot${named(name)} was found in the store, and is listed again`,
  "snapshot missing from the store": ({ name }) =>
    `The snapshot${named(name)} is gone from the store, and is no longer listed`,
};
