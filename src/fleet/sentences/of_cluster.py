"""The events of the cluster, and of namespaces with their keys and claims."""

from collections.abc import Mapping
from typing import Final

from fleet.sentences.template import Payload, Sentence, either, fill, with_changes, with_count, with_phrase
from fleet.sentences.values import counted

_HOLDER: Final = "[ of {person}][ of the group {group}]"
_TAG: Final = "[ for {tag}]"


def _condition_muted(payload: Payload) -> str:
    if payload.get("seconds") == 0:
        return fill("The condition[ {condition}] was unmuted", payload)
    return fill("The condition[ {condition}] was muted[ for {seconds:duration}]", payload)


def _key_created(payload: Payload) -> str:
    kind = "read-only key" if payload.get("read_only") and "role" not in payload else "key"
    rights = "[ with the role {role}][ for the tag {tag}]"
    return fill(f"The {kind}[ {{key}}] was created{rights}[, and lasts {{lifetime_seconds:duration}}]", payload)


def _key_rotated(payload: Payload) -> str:
    template = "The key[ {key}] got a new secret[; the former one works for another {grace:duration}]"
    return fill(template, payload, grace=payload.get("grace_seconds") or None)


def _pass_ended(payload: Payload) -> str:
    checked = counted(payload["nodes"], "node") if "nodes" in payload else "the nodes"
    corrected = f", and corrected {counted(payload['corrections'], 'counter')}" if payload.get("corrections") else ""
    return f"The reconciler checked {checked}{corrected}"


SENTENCES: Final[Mapping[str, Sentence]] = {
    "configuration changed": either(
        "new_is_default",
        "{key|A setting} was reset[ from {old}] to its default[ {new}]",
        "{key|A setting} was changed[ from {old}][ to {new}]",
    ),
    "condition muted": _condition_muted,
    "default changed": "With the fleet, the default of {key|a setting} has changed[ from {old}][ to {new}]",
    "image added": "The image[ {image}] was added",
    "image removed": "The image[ {image}] was removed",
    "image file uploaded": "The file[ {sha256}] was uploaded for an image",
    "backtest started": "A back-test was started",
    "backtest cancelled": "A back-test was cancelled",
    "test notification requested": "A test message to all targets was requested",
    "maintenance resumed": "The maintenance was resumed[ after wave {wave}]",
    "leftover purge requested": "The purge of the leftover[ {path}] was requested",
    "leftover purged": "The leftover[ {path}] was purged",
    "network created": "The network[ {name}] was created",
    "network updated": "The network[ {name}] was updated",
    "network deleted": "The network[ {name}] was deleted",
    # Namespaces and keys
    "namespace created": "The namespace was created",
    "namespace ceilings changed": "The ceilings for its new guests were changed",
    "namespace deleted": "The namespace was deleted",
    "namespace quota set": with_changes("The quota was set[: {changes}]", "before", "after"),
    "namespace quota removed": "The quota was removed",
    "snapshot policy set": either("before", "The snapshot policy was changed", "The snapshot policy was set"),
    "snapshot policy removed": "The snapshot policy was removed",
    "key created": _key_created,
    "key rotated": _key_rotated,
    "key replaced": "The key[ {key}] was replaced",
    "key deleted": "The key[ {key}] was deleted[ as a descendant of {ancestor}]",
    "former secret ended": "The former secret of the key[ {key}] was ended[ as a descendant of {ancestor}]",
    "expired key removed": "The expired key[ {key}] was removed",
    "too many failed authentications": with_phrase(
        "{phrase|Sign-ins} are held back after[ {failures}] failed attempts[ within {window_seconds:duration}]",
        "budget",
        {"tokens": "Invalid tokens"},
    ),
    "instance create refused": "The create of the instance[ {name}] was refused[ as {code}]",
    "snapshot import begun": "The import of the snapshot[ {name}] began",
    "snapshot file uploaded": either(
        "disk",
        "The disk[ {disk}] of the snapshot[ {name}] was uploaded",
        "The UEFI variables of the snapshot[ {name}] were uploaded",
    ),
    "signed in": either(
        "key", "The key[ {key}] signed in[ from {address}]", "{person|A person} signed in[ from {address}]"
    ),
    # People
    "identity provider set": either(
        "changed",
        "The identity provider[ {issuer}] was changed[: {changed:list}]",
        "The identity provider[ {issuer}] was set",
    ),
    "identity provider removed": "The identity provider[ {issuer}] was removed",
    "grant created": f"The role {{role|of a grant}}{_TAG} was granted[ to {{person}}][ to the group {{group}}]",
    "grant changed": (
        f"The grant{_HOLDER} was changed[ from {{former_role}}][ for {{former_tag}}][ to {{role}}]{_TAG}"
    ),
    "grant deleted": f"The role {{role|of a grant}}{_TAG} was taken away[ from {{person}}][ from the group {{group}}]",
    "grant bound": f"The grant{_HOLDER} now belongs to the person who signed in[, with the subject {{subject}}]",
    "sign-in refused": "The sign-in[ of {person}] was refused[: {reason}]",
    "signed out": either("key", "A token of the key {key} was signed out", "{person|A person} signed out"),
    "signed out by the admin": "All sessions[ of {person}] were ended",
    "session ended": with_phrase(
        "The session[ of {person}] ended[, because {phrase}]",
        "cause",
        {
            "refused": "the identity provider no longer accepts it",
            "no_grant": "none of its grants applies any more",
            "unreadable": "AUTH_SECRET was replaced",
        },
    ),
    # Claims
    "create namespace claim request from REST API": "A claim[ for {*:limits}] was requested",
    "delete namespace claim request from REST API": "The deletion of a claim was requested",
    "db record created": "The claim[ for {*:limits}] was granted",
    "namespace claim changed": with_changes("The claim was changed[: {changes}]", "old", "new"),
    "namespace claim deleted, capacity returned": "The claim was deleted, and its capacity went back to the cluster",
    "namespace claim expired, usage folded": "The claim expired, and its instances now count against the cluster",
    "charges given to the namespace claim": with_count(
        "The claim now covers {count|the existing instances}", "charges", "existing instance"
    ),
    # New nodes
    "node spawn requested": "A new node was ordered[ for a request of {*:size}]",
    "node spawn running": "The new node[ {node}] is being set up",
    "node spawn booting": "The new node[ {node}] is booting",
    "node spawn ready": "The new node[ {node}] is ready",
    "node spawn cancelled": "The order for a new node was cancelled[: {error}]",
    "node spawn failed": "The order for a new node failed[: {error}]",
    "failed node spawns cleared": "The failed orders for new nodes were cleared",
    # The reconciler and the servers
    "pass complete": _pass_ended,
    "reconcile pass ended": _pass_ended,
    "reconcile pass failed": "The reconciler could not finish its check[: {error}]",
    "node drifted": "The counters of {node|a node} differed from the sum of its instances",
    "capacity counter corrected": "The counter[ {figure}][ of {row}] was corrected[ from {old}][ to {new}]",
    "capacity counter clamped at zero": (
        "The counter[ {counter}] held less than the instance gave back, and was set to zero"
    ),
    "two instances have the same address": "Two instances share the address[ {address}][ in the network {network}]",
    "database restored": with_count(
        "The database was restored from a backup[, which ended {count}]", "ended", "operation"
    ),
    "keys suspended": with_count("A restore suspended {count|the keys} until the admin confirms", "keys", "key"),
    "keys confirmed": with_count("The admin confirmed {count|the keys} that a restore had suspended", "keys", "key"),
    "grants suspended": with_count(
        "A restore suspended {count|the grants} until the admin confirms", "grants", "grant"
    ),
    "grants confirmed": with_count(
        "The admin confirmed {count|the grants} that a restore had suspended", "grants", "grant"
    ),
    "database started without a member": (
        "The database started without one of its members, so changes of the last seconds before may be lost"
    ),
    "deleted instances will be removed": with_count(
        "The records of long deleted instances will be removed[ in {count}]", "starts_in_days", "day"
    ),
    "queue server evicts keys": "Redis may drop queued work, because its eviction policy[ {policy}] is not noeviction",
}
