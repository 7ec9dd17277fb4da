"""An instance on a terminal: first what its owner asks, then the other fields that are set."""

from collections.abc import Mapping
from typing import Any, Final

from fleet.cli.instances.guest_endpoint import endpoint_of
from fleet.cli.instances.instance_history import minute_text
from fleet.model.base.timestamps import format_duration
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT
from fleet.names import qualified
from fleet.sentences import values

_IN_OTHER_LINES: Final = frozenset(
    {
        *("namespace", "addresses", "cpus", "memory_mb", "disk_gb", "pool", "data_disks"),
        *("snapshot_every_seconds", "snapshot_keep", "protected_by", "created_at", "created_by", "uuid"),
    }
)
_IN_INTERFACES: Final = frozenset({"networks", "fixed_addresses", "mac_addresses"})
_ONLY_VERBOSE: Final = frozenset(
    {"actions", "decision_id", "machine", "placement_attempts", "updated_at", "user_data_sha256"}
)
_USUAL: Final = {"origin": "created", "shutdown_seconds": SHUTDOWN_SECONDS_DEFAULT, "snapshot_policy": "on"}


def summary_of(instance: Mapping[str, Any], lines: Mapping[str, Any]) -> dict[str, Any]:
    """`lines` are those of `--verbose`."""
    summary = {
        "name": qualified(instance["namespace"], instance["name"]),
        "state": lines["state"],
        "error": instance["error"],
        "uptime": lines.get("uptime"),
        "node": instance["node"],
        "address": _addresses(instance),
        "size": values.size({"cpus": instance["cpus"], "memory_mb": instance["memory_mb"]}),
        "pending_resize": lines.get("pending_resize"),
        "disks": _disks(instance),
        "last_snapshot": lines.get("last_snapshot"),
        "schedule": _schedule(instance),
        "protected": instance["protected"] and f"by the {instance['protected_by']}",
        "notes": instance["notes"],
    }
    left_out = {*summary, *_IN_OTHER_LINES, *_ONLY_VERBOSE}
    if instance["interfaces"]:
        left_out |= _IN_INTERFACES
    if instance["ports"].keys() <= {"22"}:  # it is the address
        left_out.add("ports")
    summary |= {name: value for name, value in lines.items() if name not in left_out and value != _USUAL.get(name)}
    summary["created_at"] = minute_text(instance["created_at"])
    summary["created_by"] = instance["created_by"]
    summary["uuid"] = instance["uuid"]
    return {name: value for name, value in summary.items() if value or (name == "cell" and value == 0)}


def _addresses(instance: Mapping[str, Any]) -> str:
    """The one for logging in comes first."""
    endpoint = endpoint_of(instance)
    addresses = instance["addresses"]
    if endpoint is None:
        return ", ".join(addresses)
    others = [address for address in addresses if address != endpoint.address]
    return ", ".join([str(endpoint), *others])


def _disks(instance: Mapping[str, Any]) -> str:
    disks = list(instance["data_disks"])
    if instance["disk_gb"]:
        disks.insert(0, {"name": ROOT, "size_gb": instance["disk_gb"], "pool": instance["pool"], "snapshot": True})
    lines = []
    for disk in disks:
        pool = "" if disk["pool"] == DEFAULT_POOL else f" in pool {disk['pool']}"
        unsaved = "" if disk["snapshot"] else ", left out of snapshots"
        lines.append(f"{disk['name']}: {values.disk(disk['size_gb'])}{pool}{unsaved}")
    return "\n".join(lines)


def _schedule(instance: Mapping[str, Any]) -> str | None:
    seconds = instance["snapshot_every_seconds"]
    return f"a snapshot every {format_duration(seconds)}, keeps {instance['snapshot_keep']}" if seconds else None
