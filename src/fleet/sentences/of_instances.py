"""The events in the life of an instance, of its guest, its disks and its snapshots."""

from collections.abc import Mapping
from typing import Final

from fleet.sentences.template import Payload, Sentence, either, fill, with_count, with_phrase
from fleet.sentences.values import changes, memory, words

_EVACUATIONS: Final = {
    "restart": "restarted from its shared disks",
    "restore": "restored from a snapshot",
    "rebuild": "rebuilt from its image",
    "create": "created there",
}
_DETACHMENTS: Final = {
    "port_closed": "the guest has stopped or moved",
    "taken_over": "someone else has attached",
    "key_ended": "its user's access has ended",
    "reader_stalled": "the client stopped reading",
    "api_stopped": "the API has stopped",
    "database_lost": "the database did not answer",
    "hypervisor_lost": "the hypervisor did not answer",
    "peer_lost": "the node's worker did not answer",
    "queue_lost": "Redis has failed",
    "queue_forbids": "a Redis account lacks its rule",
    "bad_frame": "the node broke the protocol",
}
_OF_OTHER: Final = "[, which was taken of {taken_of_name}]"


def _updated(payload: Payload) -> str:
    after = payload.get("after", {})
    parts = [changes(payload.get("before"), after)]
    parts += [words(name) for name in payload.get("changed", ()) if name not in after]
    return fill("The instance was changed[: {changes}]", payload, changes="; ".join(filter(None, parts)))


def _delete_requested(payload: Payload) -> str:
    if any(payload.get(name) for name in ("unplaced", "external", "lost")):  # no node could delete a guest first
        return "The instance was deleted"
    return "The deletion of the instance was requested"


def _power_cut(payload: Payload) -> str:
    if payload.get("cause") == "crashed":
        return "The guest had crashed, so its power was cut"
    if payload.get("shutdown_seconds"):
        return fill("The guest did not shut down within {shutdown_seconds:duration}, so its power was cut", payload)
    return "The guest did not shut down in time, so its power was cut"


def _usage(payload: Payload) -> str:
    resident_kb = payload.get("rss kb")
    allocated_kb = payload.get("actual kb")
    if not (resident_kb and allocated_kb):
        return "The guest's use of memory was measured"
    resident = memory(resident_kb / 1024)
    return f"The guest used {resident} of its node's memory, with {memory(allocated_kb / 1024)} allocated"


def _recreate_requested(payload: Payload) -> str:
    lacking = "; ".join(payload.get("not_restored", ()))
    return fill("A recreate was requested[ from snapshot {name}][. Not restored: {lacking}]", payload, lacking=lacking)


SENTENCES: Final[Mapping[str, Sentence]] = {
    "instance created": "The guest was created and started[ on {node}]",
    "instance create failed": "The guest could not be created[ on {node}][: {error}]",
    "instance has nothing to boot": "The instance has no image, so its guest has nothing to boot",
    "fleet will not create the machine: its node has no worker": (
        "No guest will be created, because {node|its node} has no worker"
    ),
    "the create waits for the node's worker, which has never reported": (
        "The create waits for the worker of {node|its node}, which has never reported"
    ),
    "instance adopted": "A guest that was found[ on {node}] became this instance",
    "instance start requested": "A start was requested[, because {cause}]",
    "instance started": "The guest started[ on {node}]",
    "instance stop requested": either("force", "A power cut was requested", "A stop was requested"),
    "instance stopped": "The guest stopped[ on {node}]",
    "guest did not shut down, so its power was cut": _power_cut,
    "instance reboot requested": either("force", "A hard reboot was requested", "A reboot was requested"),
    "instance rebooted": "The guest rebooted[ on {node}]",
    "instance delete requested": _delete_requested,
    "instance updated": _updated,
    "instance got the present settings of its networks": (
        "The guest got the present gateway and DNS servers of {networks:list|its networks}"
    ),
    "instance got new UEFI variables": "The guest got new UEFI variables",
    "instance updated against its own constraints": "A forced change added rules that do not hold on its node",
    "usage": _usage,
    # Operations
    "operation attempt failed": (
        "Attempt[ {attempt}] at the {kind:operation|operation} failed, "
        "and is repeated[ after {retry_in_seconds:duration}][: {error}]"
    ),
    "operation waits": "The {kind:operation|operation} has to wait[: {error}]",
    "operation failed": "The {kind:operation|operation} failed[ on {node}][: {error}]",
    "operation cancel requested": "A request was made to cancel the {kind:operation|operation}",
    "operation cancelled": "The {kind:operation|operation} was cancelled[: {error}]",
    "operation retried": "The failed {kind:operation|operation} was started again",
    # Moves and recovery
    "instance migrate requested": "A migration was requested",
    "migration cancel requested": "A request was made to cancel the migration",
    "migration finish requested": "The migration was told to finish now, with a longer pause",
    "instance migrated": "The instance moved[ from {previous_node}][ to {node}]",
    "machine type changed": "The machine type changed[ from {old}][ to {new}]",
    "devices replaced": "The guest got other devices[ on {node}][. Data lost: {data_lost}]",
    "cores and pages chosen anew": "The guest got other cores and huge pages[: {error}]",
    "guest had failed before its node was lost": "The guest had failed before its node was lost[: {error}]",
    "instance lost with its node": "The instance was lost with its node[ {node}]",
    "instance returned with its node": "The instance is back with its node[ {node}][, and is {state}]",
    "instance evacuated": with_phrase(
        "The instance was evacuated[ from {previous_node}][ to {node}][ and {phrase}][. Data lost: {data_lost}]",
        "method",
        _EVACUATIONS,
    ),
    "instance revival requested": "The guest is to be made anew[ on {node}]",
    "instance revived": "The guest was made anew[ on {node}][, from the snapshot {name}]",
    "old disk kept after an evacuation": (
        "The disk from before the evacuation was kept[ at {path}], and fleet will not delete it"
    ),
    # CD-ROMs
    "disc change requested": either(
        "image",
        "The CD-ROM {image} is to go into the drive[ {drive}]",
        "The CD-ROM in the drive[ {drive}] is to be ejected",
    ),
    "disc inserted": "The CD-ROM[ {image}] was inserted into the drive[ {drive}]",
    "disc inserted for the next start": (
        "At its next start, the guest gets drives, with the CD-ROM[ {image}][ in the drive {drive}]"
    ),
    "disc ejected": "The CD-ROM[ in the drive {drive}] was ejected",
    "disc is missing, so its drive is empty": (
        "The node could not get the CD-ROM[ {image}], so the drive[ {drive}] is empty[: {error}]"
    ),
    # Size
    "instance resize requested": either(
        "migrates",
        "A resize[ to {target:size}] was requested, which needs a move to another node",
        "A resize[ to {target:size}] was requested",
    ),
    "instance resized live": "The running guest was resized[ to {target:size}]",
    "instance resized for its next start": "The instance was resized[ to {target:size}], from its next start",
    "pending resize ended": "The resize is no longer pending[, and the instance has {*:size}]",
    "guest took memory back": "The guest took memory back[, and now counts with {memory_mb:memory}]",
    # Copies
    "instance recreate requested": _recreate_requested,
    "instance replaced": "An import replaced the guest[ with instance {name}]",
    "instance fork requested": "A fork of the instance was requested",
    "instance forked": "The instance started[ on {node}] as a fork of another one",
    "fork takes the disks of its source": "The fork got the disks that its source has now",
    "fork takes the size of its source": "The fork got the size of its source[: {*:size}]",
    # Power
    "instance sleep requested": "The guest is put to sleep, because it has been idle[ for {idle_seconds:duration}]",
    "instance went to sleep": "The guest went to sleep[ on {node}]",
    "instance restored from sleep": "The guest woke up[ on {node}]",
    "guest powered itself off": "The guest powered itself off, and stays off",
    "guest was stopped on its node": "The guest was stopped[ on {node}], but not by fleet",
    "guest was started on its node": "The guest was started[ on {node}], but not by fleet",
    "guest was paused": "The guest was paused[ on {node}][: {reason:pause_cause}]",
    "guest was resumed on its node": "The guest was resumed[ on {node}], but not by fleet",
    "guest crashed": "The guest crashed[ on {node}]",
    "guest was killed because its node ran out of memory": (
        "The guest was killed, because {node|its node} ran out of memory"
    ),
    "guest kernel panicked": "The guest's kernel panicked",
    "instance restart scheduled": "The guest will be restarted[ after {seconds:duration}][ (attempt {attempt})]",
    "instance is not restarted again": with_count(
        "The guest stays off, because it crashed again after {count|each restart}", "attempts", "restart"
    ),
    # Console and screen
    "console log read": "The console log was read",
    "user data read": "The user data was read",
    "definition read": "The libvirt definition was read",
    "snapshot downloaded": "The disk[ {disk}] of the snapshot[ {name}] was downloaded",
    "snapshot copied to another instance": "The snapshot[ {name}] was copied into another instance[, {instance}]",
    "snapshot verification requested": "The verification of the snapshot[ {name}] was requested",
    "console attached": "The serial console was opened",
    "console detached": with_phrase(
        "The serial console was closed[ after {seconds:duration}][: {phrase}]", "reason", _DETACHMENTS
    ),
    "screenshot taken": "A screenshot was taken",
    "keys sent": "Keys were sent to the guest",
    "screen opened": "The screen was opened",
    "screen closed": with_phrase(
        "The screen was closed[ after {seconds:duration}][: {phrase}]", "reason", _DETACHMENTS
    ),
    # Disks
    "disk add requested": "A new disk[ {disk}][ of {size_gb:disk}][ in the pool {pool}] was requested",
    "disk added": "The disk[ {disk}][ of {size_gb:disk}] was added[ in the pool {pool}]",
    "disk added for the next start": (
        "The disk[ {disk}][ of {size_gb:disk}] was added, and the guest gets it at its next start"
    ),
    "disk resize requested": (
        "A resize of the disk[ {disk}][ from {previous_size_gb:disk}][ to {size_gb:disk}] was requested"
    ),
    "disk resized": "The disk[ {disk}] grew[ from {previous_size_gb:disk}][ to {size_gb:disk}]",
    "disk updated": either(
        "snapshot", "The disk[ {disk}] is now part of snapshots", "The disk[ {disk}] is now left out of snapshots"
    ),
    "disk remove requested": "The removal of the disk[ {disk}] was requested",
    "disk removed": "The disk[ {disk}][ of {size_gb:disk}] was removed with its data",
    "instance rescue requested": "A rescue[ with the image {image}] was requested",
    "rescue system started": "The rescue system started[ on {node}]",
    "end of the rescue requested": "The end of the rescue was requested[, because {cause}]",
    "rescue ended": "The rescue ended, and its temporary disk was freed",
    "disk move requested": "A move of the disk[ {disk}][ to the pool {pool}] was requested",
    "disk moved": "The disk[ {disk}] was moved[ to the pool {pool}]",
    "unused copy of a moved disk kept": "The move of a disk has left a copy, which stays until it is purged",
    "current copy of a disk found": "The current copy of the disk[ {disk}] was found[ in the pool {pool}]",
    "copy of a disk assumed current": (
        "The copy of the disk[ {disk}][ in the pool {pool}] was declared the current one"
    ),
    "disk repair requested": "The disks need a repair[, because {cause}]",
    "disks repaired": "The disks were repaired[: {disks:list}]",
    "disk attached as a new device, mount it again": (
        "The guest got the disk[ {disk}] back as a new device, and must mount it again"
    ),
    "missing disk added": "The missing disk[ {disk}] was added again, and may be blank",
    "disks were not deleted": "Some disks of the instance were left on its node",
    # Snapshots
    "instance snapshot requested": either(
        "by", "The snapshot[ {name}] was requested", "The scheduled snapshot[ {name}] began"
    ),
    "instance snapshot taken": "The snapshot[ {name}] was taken[ ({size_bytes:bytes})][; its freeze failed: {error}]",
    "scheduled snapshot postponed": "The scheduled snapshot was put off[: {error}]",
    "instance restore requested": "A restore was requested from the snapshot[ {name}]" + _OF_OTHER,
    "instance restored": either(
        "only_disks",
        "Only {only_disks:list} came back from the snapshot[ {name}]" + _OF_OTHER,
        "The disks were replaced with the snapshot[ {name}]" + _OF_OTHER,
    ),
    "snapshot left the rotation": "The schedule keeps the snapshot[ {name}] as its last copy of {disks:list|a disk}",
    "snapshots will expire": "The guest's snapshots from the cluster's policy will expire[ on {expires_on}]",
    "snapshot exception accepted": "Snapshots below the cluster's policy were accepted",
    "snapshot imported": "The snapshot[ {name}] was imported[ ({size_bytes:bytes})]",
    "snapshot deleted": with_phrase(
        "The snapshot[ {name}] was deleted[ {phrase}]",
        "reason",
        {"rotation": "to make way for a newer one", "expiry": "when it expired, after the delete of its guest"},
    ),
    "snapshot damaged": "A damaged file in the store spoils {names:list|snapshots}",
    "snapshot repaired": "A damaged file of {names:list|snapshots} is sound again",
    "snapshot restored from its manifest": "The snapshot[ {name}] was found in the store, and is listed again",
    "snapshot missing from the store": "The snapshot[ {name}] is gone from the store, and is no longer listed",
}
