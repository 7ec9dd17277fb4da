"""Rewords API refusals for the command line: options replace field names, and hints name the next command."""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qs, unquote

from fleet.cli.outcome import CliRefusal
from fleet.cli.printing.field_names import API_NAMES
from fleet.client import ApiError, Remedy, UnexpectedResponse, WaitError, WaitTimeout
from fleet.client.errors import SESSION_TOKEN_PATH
from fleet.model.base.timestamps import format_duration
from fleet.model.spelling import did_you_mean

FLAGS: Final = {
    "limit_cpus": "--cpus",
    "limit_memory_mb": "--memory (MiB)",
    "limit_disk_gb": "--disk (GiB)",
    "limit_instances": "--instances",
    "expires_in_seconds": "--expires-in",
    "history_seconds": "--history",
    "strategies": "--strategies",
    "settings": "--set",
    "limit": "--limit",
    "count": "--count",
    "apart": "--apart",
    "make_room": "--make-room",
    "without_nodes": "--without-node",
    "grace_seconds": "--grace",
    "max_moves": "--max-moves",
    "gpu_count": "--gpus",
    "custom_resources": "--resource",
    "limit_resources": "--resource",
    "data_disks": "--data-disk",
    "size_gb": "--size (GiB)",
    "pool": "--pool",
    "disk_iops": "--disk-iops",
    "disk_rate_mb": "--disk-rate (MiB/s)",
    "network_rate_mb": "--network-rate (MiB/s)",
    "node_network": "--on",
    "subnet": "--subnet",
    "gateway": "--gateway",
    "range": "--range",
    "second_subnet": "--subnet",
    "second_gateway": "--gateway",
    "second_range": "--range",
    "dedicated": "--dedicated",
    "max_cpus": "--max-cpus",
    "max_memory_mb": "--max-memory (MiB)",
    "huge_pages_mb": "--huge-pages",
    "memory_mb": "memory (MiB)",
    "disk_gb": "disk (GiB)",
    "min_disk_gb": "--min-disk (GiB)",
    "initrd_url": "--initrd",
    "initrd_sha256": "--initrd",
    "snapshot_keep": "--snapshot-keep",
    "snapshot_policy": "--snapshot-policy",
    "every_seconds": "--every",
    "client_id": "--client-id",
    "client_secret": "--client-secret-file",
    "scopes": "--scope",
    "groups_claim": "--groups-claim",
    "ca_certificate": "--provider-ca-file",
    **{field: f"--{option.replace('_', '-')}" for option, field in API_NAMES.items() if field.endswith("_seconds")},
}
_OTHER_FIELD: Final = re.compile(r"(?<= )(?:max_cpus|max_memory_mb|huge_pages_mb)\b")  # in a conflict of two fields
LISTABLE: Final = {"namespace", "node", "instance", "image", "network", "snapshot", "decision", "operation"}
REFUSALS: Final = (ApiError, UnexpectedResponse, WaitError)
"""The client's errors that `reworded` takes."""


def reworded(error: ApiError | UnexpectedResponse | WaitError) -> CliRefusal:
    if isinstance(error, WaitError):
        code = "timeout" if isinstance(error, WaitTimeout) else "failed"
        return CliRefusal({"code": code, "detail": error.message}, hints=error.hints)
    if isinstance(error, UnexpectedResponse):
        return CliRefusal({"code": "unexpected", "status": error.status, "detail": error.message}, hints=error.hints)
    if error.path in {"/auth", SESSION_TOKEN_PATH}:
        return CliRefusal(error.problem, hints=error.hints[:1])  # where it failed; the footer has the remedy
    refusal = describe_refusal(error.problem, error.path, error.body)
    if error.problem.get("missing") == "namespace":  # the person's login may have that namespace
        refusal.hints = (*error.hints[:-1], *refusal.hints)  # the client's last hint only names the path
    return refusal


def describe_refusal(document: Mapping[str, Any], url: str, body: Any) -> CliRefusal:
    path, _, query = url.partition("?")
    # `/auth/namespaces/ci/keys/old` gives {"namespace": "ci", "key": "old"}.
    names = {kind: unquote(name) for kind, name in re.findall(r"/(\w+)s/([^/]+)", path)}
    code = document["code"]
    suggested = did_you_mean(document.get("nearest") or ())
    message = str(document.get("detail") or "").removesuffix(suggested)  # it must follow the name that is added here
    hints: list[str] = []
    if "deleted_uuid" in document:
        uuid = document["deleted_uuid"]
        message = f"instance {names.get('instance', uuid)} was deleted"
        hints = [
            f"Its history: fleet instance events {uuid}",
            f"Its snapshots: fleet snapshot list --instance {uuid}",
            "To bring it back from one: fleet instance recreate --snapshot SNAPSHOT",
        ]
    elif code == "not_found":
        if isinstance(body, Mapping) and body.get("namespace"):
            names.setdefault("namespace", body["namespace"])
        message, hints = _not_found(message, document.get("missing", ""), names)
    elif code == "invalid_request":
        flags = FLAGS | {name: f"--{name.replace('_', '-')}" for name in parse_qs(query)}
        if path == "/auth/identity-provider":
            flags["url"] = "--public-url"  # `--url` is the address of the API
        for error in document.get("errors") or []:
            field = error["field"].removeprefix("instance.")  # a group has the request of a member there
            original = error["message"].removeprefix(f"{field}: ")  # a placement stage names the field itself
            problem = _OTHER_FIELD.sub(lambda name: FLAGS[name[0]].removesuffix(" (MiB)"), original)
            if field in flags and field.endswith("_seconds"):
                problem = re.sub(r"(?<!\S)-?\d+(?![^\s,])", lambda number: format_duration(int(number[0])), problem)
            flag = flags.get(field) or flags.get(field.partition("[")[0], field)  # an item has the flag of its list
            message = message.replace(f"{error['field']}: {original}", f"{flag}: {problem}")
    elif code == "ambiguous_name":
        line = "{uuid} is {state} on {node}, in namespace {namespace}"
        hints = [line.format_map(instance) for instance in document["instances"]]
    elif code == "conflict" and "instances" in document:
        hints = [f"List them: fleet instance list --{kind} {name}" for kind, name in names.items()]
    elif code == "conflict" and "namespace" in names and path.endswith("/keys") and body:
        hints = [f"To replace its secret: fleet key rotate {names['namespace']} {body['name']}"]
    return CliRefusal(document, message=message + suggested, hints=hints)


def _not_found(message: str, kind: str, names: Mapping[str, str]) -> tuple[str, list[str]]:
    """Add the requested name. The API omits it, so that missing and foreign objects get identical responses."""
    if kind == "path":
        return next((f"invalid name {name!r}: it has a slash" for name in names.values() if "/" in name), message), []
    if kind == "namespace_or_claim":
        if "claim" in names:
            return f"{message}: {names['claim']} of {names['namespace']}", []
        kind = "namespace"
    if kind == "identity_provider":
        return "no identity provider is set", ["To name one: fleet identity-provider set ISSUER"]
    if kind == "person":
        return message, ["List them: fleet grant people"]
    if kind == "quota":
        return f"namespace {names['namespace']} has no quota", []
    if kind == "key":
        return f"{message}: {names['key']} of {names['namespace']}", [f"List them: fleet key list {names['namespace']}"]
    if kind in names and kind != "disk":  # The API names a missing disk, and suggests another.
        message = f"no such {kind}: {names[kind]}"
    return message, [f"List them: fleet {kind} list"] if kind in LISTABLE else []


def remedy_lines(document: Mapping[str, Any]) -> list[str]:
    remedies = [one for one in document.get("remedies") or [] if isinstance(one, Mapping) and "text" in one]
    lines = [str(Remedy.of(remedy)) for remedy in remedies]
    if room := document.get("make_room"):
        lines += room_lines("Add --make-room to move these instances first", room)
    return lines


def room_lines(heading: str, room: Mapping[str, Any]) -> list[str]:
    doubt = "" if room.get("minimal", True) else " (the search reached its limit, so fewer may be enough)"
    moves = ["  {namespace}/{name} from {from} to {to}: {why}".format_map(move) for move in room["moves"]]
    return [f"{heading}{doubt}:", *moves]
