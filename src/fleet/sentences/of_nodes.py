"""The events of nodes and their hardware, and the corrections that follow from what a node reports."""

from collections.abc import Mapping
from typing import Final

from fleet.sentences.template import Payload, Sentence, either, fill, with_changes, with_count, with_phrase
from fleet.sentences.values import with_and, words

_ENDS: Final = {"done": "is done", "failed": "failed", "cancelled": "was cancelled", "interrupted": "was interrupted"}
_PRESSURES: Final = {"cpu": "CPU time", "memory": "memory"}
_STATES: Final = {
    "active": "The node is active",
    "missing": "The node is missing",
    "error": "The node reports an error",
}
_SCHEDULING: Final = {
    "enabled": "The node takes new instances again",
    "cordoned": "The node was cordoned, and takes no new instances",
    "draining": "The node is being drained",
}
_BLOCKS: Final = {
    "pending": "The node is to be put on Ceph's blocklist",
    "blocked": "The node is on Ceph's blocklist",
    "lifting": "The node is being taken off Ceph's blocklist",
    "none": "The node's block has ended",
}
_MAINTENANCE: Final = {
    "waiting": "The node waits for a later wave of the maintenance",
    "draining": "The node is being emptied for maintenance",
    "ready": "The node is empty, and ready for maintenance",
    "returning": "The work on the node was reported as done",
    "finished": "The node is back from maintenance",
    "left_out": "The maintenance leaves the node out",
    "skipped": "The maintenance goes on without the node",
}
_DIFFERENCES: Final = {
    "no_domain": "is missing",
    "no_charge": "is not counted by fleet",
    "charged_elsewhere": "is counted on another node",
    "unsettled": "has an unfinished move",
    "disk_size": "has a disk of another size than fleet has recorded",
    "data_disks": "has other disks than fleet has recorded",
    "hardware": "has other hardware than fleet has recorded",
    "foreign": "is not managed by fleet",
}
_RETURNS: Final = {
    "switch_on": "fleet will switch the node on after its evacuation",
    "awaited": "fleet waits for the node to come back healthy",
    "probation": "The node is healthy, and its probation has begun",
    "last_resort": "The node has failed twice, and stays closed except as the last resort",
    "opened": "The node has passed its probation",
    "ended": "fleet no longer brings the node back",
}


def _state_changed(payload: Payload) -> str:
    opening = _STATES.get(payload.get("to", "")) or fill("The node's state changed[ from {from}][ to {to}]", payload)
    causes = "; ".join(str(cause) for name, cause in payload.items() if name not in {"from", "to", "by"})
    return f"{opening}: {causes}" if causes else opening


def _with_failures(opening: str) -> Sentence:
    def write(payload: Payload) -> str:
        failures = ", ".join(f"{words(figure)} ({reason})" for figure, reason in payload.get("failed", {}).items())
        return f"{opening}: {failures}" if failures else opening

    return write


def _fencing_requested(payload: Payload) -> str:
    if payload.get("action") == "check":
        return "A test of the fence agent was requested"
    if payload.get("action") == "read":
        return "The node was declared off, so fleet asks its fence device"
    subject = "A block of the node in Ceph" if payload.get("action") == "block" else "A power cut of the node"
    cause = ", because it is missing" if payload.get("automatic") else ""
    return f"{subject} was requested{cause}"


def _fencing_ended(payload: Payload) -> str:
    state = payload.get("state", "")
    if payload.get("action") == "block" and state == "done":
        return fill("The node is being blocked in Ceph, and may still be on[: {reason:summary}]", payload)
    subjects = {"check": "The test of the fence agent", "read": "The reading of the fence device"}
    subject = subjects.get(payload.get("action", ""), "The fencing")
    return subject + fill(" {end|has ended}[, and the power is {power}][: {reason}]", payload, end=_ENDS.get(state))


def _domain_found(payload: Payload) -> str:
    recorded = payload.get("previous_node")
    elsewhere = None if recorded == payload.get("node") else recorded
    template = "The guest was found on {node|a node}[, not on {elsewhere}], and now counts there"
    return fill(template, payload, elsewhere=elsewhere)


def _inventory_changed(payload: Payload) -> str:
    counts = with_and(f"{payload[kind]} {kind}" for kind in ("added", "changed", "gone") if payload.get(kind))
    return fill("The node's GPUs have changed[: {counts}]", payload, counts=counts)


SENTENCES: Final[Mapping[str, Sentence]] = {
    "node registered": "The node was registered",
    "node sample published": "A sample was published in place of the node",
    "node updated": with_changes("The node was changed[: {changes}]", "old", "new"),
    "node removed": either(
        "certificates_revoked",
        "The node was removed, and its certificates for migration were revoked",
        "The node was removed",
    ),
    "node token made": either("replaced", "The node's token was replaced", "The node got a token"),
    "node token revoked": "The node's token was revoked",
    "device released": "A device was released for all namespaces",
    "node state changed": _state_changed,
    "node scheduling changed": with_phrase("{phrase|The node's scheduling has changed}", "to", _SCHEDULING),
    "node capacity counted changed": either(
        "counted",
        "The node's capacity counts in the cluster's totals",
        "The node's capacity no longer counts in the cluster's totals",
    ),
    "node has a second name for a restricted bridge": (
        "The node has a second name[ {second_name}] for the bridge of the network[ {network}]"
    ),
    "node ranks last after a failed create": "A create failed, so the node is chosen last for a while[: {error}]",
    "node cordoned after failed creates": "The node was cordoned after[ {failures}] failed creates[: {error}]",
    "node waits for a comparison of its domains": "The node has to wait until fleet has checked its guests",
    "stale metrics from database for node": "The node has sent no sample[ for {sample_age_seconds:duration}]",
    "empty metrics from database for node": _with_failures("The node could measure nothing"),
    "refreshing metrics for node failed": _with_failures("The node could not measure some figures"),
    "hardware not offered": "The node reports a hardware problem[: {reason}]",
    "node storage offline": "The node's storage is offline[: {reason}]",
    "node storage online": "The node's storage is online again",
    "node network broken": "The node's network is broken[: {reason}]",
    "node network repaired": "The node's network is repaired",
    "storage pool offline": "The pool[ {pool}] is offline[: {reason}]",
    "storage pool online": "The pool[ {pool}] is online",
    # Pressure
    "node under pressure": with_phrase("The node's guests are short of {phrase|a resource}", "cause", _PRESSURES),
    "node pressure not relieved": "No move can relieve the node[: {detail}]",
    "node pressure ended": with_phrase(
        "The node's guests are no longer short of {phrase|a resource}", "cause", _PRESSURES
    ),
    # Fencing
    "automatic fencing refused": "fleet will not fence the node by itself[: {detail}]",
    "fencing requested": _fencing_requested,
    "fencing ended": _fencing_ended,
    "node return changed": with_phrase("{phrase|The node's return has changed}[: {reason:summary}]", "state", _RETURNS),
    "node block changed": with_phrase("{phrase|The node's block has changed}[: {reason:summary}]", "state", _BLOCKS),
    # Tasks
    "task started": with_count("The {kind:task|task} began[ with {count}]", "moves", "move"),
    "task ended": with_phrase("The {kind:task|task} {phrase|has ended}[: {reason:summary}]", "state", _ENDS),
    "node maintenance told to proceed": "The maintenance was told not to wait for guests that are down",
    "node maintenance changed": with_phrase(
        "{phrase|The node's state in the maintenance has changed}[ (wave {wave})][: {why:summary}]", "to", _MAINTENANCE
    ),
    # Corrections
    "domain differs from the ledger": with_phrase(
        "The guest[ {name}][ on {node}] {phrase|differs from what fleet has recorded}", "difference", _DIFFERENCES
    ),
    "domain found on a node": _domain_found,
    "record taken from the domain": "The guest had newer settings than the database, which has taken them",
    "outdated work refused": "An operation was refused[: {error}]",
    "domain delete requested": "The deletion of the leftover guest[ {name}] was requested",
    "instance placement recorded from ground truth": "The instance now counts on the node where its guest was found",
    "charge released: the node has no such domain": (
        "The guest is gone from {node|its node}, so its room was given back"
    ),
    "dropped disk set aside": "The guest lacks the disk[ {disk}], so its file was set aside",
    "data disks corrected": "The list of disks was corrected to match the guest[: {reason}]",
    "disk size corrected": (
        "The recorded size of the disk was corrected[ from {previous_disk_gb:disk}][ to {disk_gb:disk}]"
    ),
    "hardware corrected": "The recorded cores, huge pages and devices were corrected to match the guest",
    # GPUs
    "gpu inventory changed": _inventory_changed,
    "gpus not taken in": "The node's report of its GPUs was not accepted[: {reason}]",
    "gpu moved to another node": "The GPU[ {gpu}] moved[ from {from}][ to {to}]",
    "gpus bound to instance": "The instance got its GPUs[: {gpu_uuids:list}]",
    "gpus of an instance corrected": "The instance's GPUs were corrected to the number that it is charged for",
    "gpus of an instance cannot be bound": "The node has too few free GPUs for the instance",
    "gpus of an instance are not known where its domain is": "The node of the guest does not report its GPUs",
    "counted gpus of an instance are bound to cards": "The instance's GPUs were matched with cards of its node",
    "counted gpus of an instance match no free cards": "The instance's GPUs match no free cards of its node",
    "instance bound to a gpu that is gone": "The instance's GPU[ {gpu}] is gone[ from {node}]",
    "instance bound to a gpu that is cut into slices": "The instance's GPU[ {gpu}] was cut into slices",
    "gpu of an instance is back": "The instance's GPU[ {gpu}] is back[ on {node}]",
}
