"""What `fleet instance show` reads from an instance's events and snapshots: its uptime and its last snapshot."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from fleet.cli.session import CliContext
from fleet.sentences.values import duration

# After each of these, the guest has a new process. A live migration is none, and fleet sees no reboot from within.
_STARTS: Final = frozenset(
    {
        "instance started",
        "instance rebooted",
        "instance created",
        "instance forked",
        "instance evacuated",
        "instance revived",
        "instance restored from sleep",
    }
)
EVENTS_READ_MAX: Final = 10_000
SNAPSHOTS_READ_MAX: Final = 20


def read_history(cli: CliContext, instance: Mapping[str, Any]) -> dict[str, str | None]:
    """Return the lines `uptime` and `last_snapshot`."""
    if instance["external"]:
        return {}
    is_up = instance["state"] in {"running", "paused"} and not (instance.get("node_missing") or instance.get("rescue"))
    return {"uptime": _uptime(cli, instance) if is_up else None, "last_snapshot": _snapshot_line(cli, instance)}


def _uptime(cli: CliContext, instance: Mapping[str, Any]) -> str | None:
    path = f"/instances/{instance['uuid']}/events"
    on_node = cli.api.get_all(path, limit=1, stages=False, message="guest was started on its node")
    starts = [event["at"] for event in on_node]
    oldest_at = None
    for event in cli.api.iterate(path, limit=EVENTS_READ_MAX, stages=False, message="instance *"):
        if event["message"] in _STARTS:
            starts.append(event["at"])
            break
        oldest_at = event["at"]
    if starts:
        return f"{_age(max(starts))}, since {minute_text(max(starts))}"
    # Retention has removed the start, or the guest was adopted. It has run through all the events that are left.
    if oldest_at is None:
        oldest_at = next((event["at"] for event in cli.api.iterate(path, limit=1, newest_first=False)), None)
    return oldest_at and f"more than {_age(oldest_at)}"


def _snapshot_line(cli: CliContext, instance: Mapping[str, Any]) -> str | None:
    has_disk = instance["disk_gb"] or instance.get("data_disks")
    return last_snapshot(cli, instance) or ("none" if has_disk else None)


def last_snapshot(cli: CliContext, instance: Mapping[str, Any]) -> str | None:
    """Return the age and the name of the newest snapshot that can be restored."""
    for snapshot in cli.api.iterate("/snapshots", limit=SNAPSHOTS_READ_MAX, instance=instance["uuid"]):
        if snapshot["state"] == "ready" and not snapshot.get("spoiled"):
            return f"{_age(snapshot['taken_at'] or snapshot['created_at'])} ago ({snapshot['name']})"
    return None


def _age(at: str) -> str:
    return duration((datetime.now(UTC) - datetime.fromisoformat(at)).total_seconds())


def minute_text(at: str) -> str:
    return datetime.fromisoformat(at).strftime("%Y-%m-%d %H:%M UTC")
