"""Requests to verify a snapshot now, and their results. `verifier.py` reads the files."""

from typing import Final, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots, snapshot_checks
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import Damage, DiskSnapshot
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import audit_entries
from fleet.services.disk_snapshots.sharing import proven_store

TENANT_REQUESTS_MAX: Final = 2  # open ones of a namespace; all requests wait in one line


class DamagedFile(NamedTuple):
    snapshot_uuid: str  # names its folder in the store
    file: str
    damage: Damage


def request(ctx: Context, snapshot: DiskSnapshot, *, is_admin: bool, by: Actor) -> None:
    """Only the admin repairs files, so only the admin's request makes an open one begin again."""
    proven_store(ctx)  # otherwise the request would wait without a reason
    open_max = None if is_admin else TENANT_REQUESTS_MAX
    event = audit_entries.event_of(snapshot, "snapshot verification requested", by)
    if not snapshot_checks.request(ctx.database, snapshot, anew=is_admin, open_max=open_max, event=event):
        problem = f"{TENANT_REQUESTS_MAX} snapshots of namespace {snapshot.namespace} are being verified"
        raise Conflict(f"{problem}; wait until one is done", state="verify_limit")


def suspect(db: Database, snapshot: DiskSnapshot) -> None:
    """A reader has met damage. Only a verification spoils the snapshot, because the fault may be the reader's."""
    snapshot_checks.request(db, snapshot)


def damaged_files(db: Database, snapshot: DiskSnapshot) -> list[DamagedFile]:
    """Return what spoils the snapshot."""
    if not snapshot.spoiled:
        return []
    checks = snapshot_checks.damage_of(db, snapshot.uuid)
    owners = disk_snapshots.stored(db, {check.snapshot_uuid for check in checks})
    return [
        DamagedFile(check.snapshot_uuid, owners[check.snapshot_uuid].file_name(check.part), check.damage)
        for check in checks
        if check.damage and check.snapshot_uuid in owners
    ]
