"""The audit entries about the use of a snapshot. They are on the timeline of its guest, if it has one."""

from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.events import Event
from fleet.ledger.records.history import repeated_events
from fleet.model.access.actor import Actor
from fleet.model.snapshots.disk_snapshot import DiskSnapshot

DOWNLOADED: Final = "snapshot downloaded"
COPIED: Final = "snapshot copied to another instance"


def record_download(db: Database, snapshot: DiskSnapshot, disk: str, by: Actor) -> None:
    events.store(db, event_of(snapshot, DOWNLOADED, by, disk=disk))


def record_range(db: Database, snapshot: DiskSnapshot, disk: str, by: Actor) -> None:
    """The entry of the download that it belongs to covers it."""
    repeated_events.record(db, [event_of(snapshot, DOWNLOADED, by, disk=disk)])


def copy_events(snapshot: DiskSnapshot, instance_uuid: str, by: Actor) -> tuple[Event, ...]:
    """The users of the new instance can read the copied disks."""
    is_own = instance_uuid == snapshot.instance_uuid
    return () if is_own else (event_of(snapshot, COPIED, by, instance=instance_uuid),)


def event_of(snapshot: DiskSnapshot, message: str, by: Actor, **facts: Any) -> Event:
    timeline = ("namespace", snapshot.namespace) if snapshot.is_imported else ("instance", snapshot.instance_uuid)
    return Event(*timeline, message, {"snapshot": snapshot.uuid, "name": snapshot.name, **facts}, by=by)
