"""The proof that all control hosts see the same `SNAPSHOTS_PATH`.

Each host puts a marker into its folder, and then names it in the ledger, again every minute. A host accepts a new
snapshot only if its folder has the markers of all hosts that were heard from lately, and has snapshots that the ledger
knows. The second part notices a missing mount on a single host. Reading needs no proof, because each file is verified.

The ledger also has the reason of each host that fails the proof. While all hosts fail it, scheduled snapshots wait.
"""

import hashlib
import socket
from collections.abc import Callable
from typing import Final, TypeVar

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots, snapshot_hosts
from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import DiskSnapshotState
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.time_limit import TimeLimit

ANNOUNCE_SECONDS: Final = 60
SILENT_SECONDS_MAX: Final = 3 * ANNOUNCE_SECONDS  # then a host counts as stopped
SNAPSHOTS_SOUGHT: Final = 20
_LIMIT: Final = TimeLimit(20.0)  # less than a node waits for its call

T = TypeVar("T")


def unless_hanging(access: Callable[[], T]) -> T:
    """Raise Conflict if the store hangs. Else snapshots would fill the workers' slots, which an evacuation needs."""
    try:
        return _LIMIT.run(access)
    except TimeoutError:
        raise Conflict("SNAPSHOTS_PATH cannot be used: it does not answer", state="store_unusable") from None


def proven_store(ctx: Context) -> DiskSnapshotStore:
    """Return the store for a write, or raise Conflict with the reason."""
    db = ctx.database
    store = DiskSnapshotStore(ctx.settings)
    host = socket.gethostname()
    own_marker = hashlib.sha256(f"{host}\0{store.folder}".encode()).hexdigest()
    try:
        _prove(db, store, host, own_marker)
    except Conflict as error:
        snapshot_hosts.note_problem(db, own_marker, host, error.detail)
        raise
    snapshot_hosts.end_problem(db, own_marker)
    return store


def why_no_store(db: Database) -> str | None:
    """None: a control host can use the store, or none has tried lately."""
    problems = snapshot_hosts.problems(db, SILENT_SECONDS_MAX)
    return problems[0] if problems and None not in problems else None


def _prove(db: Database, store: DiskSnapshotStore, host: str, own_marker: str) -> None:
    unless_hanging(lambda: store.put_marker(own_marker))
    snapshot_hosts.announce(db, own_marker, host, unless_hanging(store.free_bytes))

    hosts = snapshot_hosts.recent(db, SILENT_SECONDS_MAX)
    if strangers := [name for marker, name in hosts.items() if not store.has_marker(marker)]:
        problem = f"control host {host} does not share SNAPSHOTS_PATH with {', '.join(strangers)}"
        raise Conflict(f"{problem}; mount one file system there on all control hosts", state="store_not_shared")

    known = disk_snapshots.listing(db, None, SNAPSHOTS_SOUGHT, state=DiskSnapshotState.READY)
    is_found = any(store.has(snapshot.uuid) for snapshot in known)
    # They may have been deleted since they were listed.
    if not is_found and any(disk_snapshots.get(db, snapshot.uuid) for snapshot in known):
        problem = f"SNAPSHOTS_PATH of control host {host} has none of the latest snapshots"
        remedy = "mount the store there; if they are gone, run `fleet ctl rebuild-ledger`"
        raise Conflict(f"{problem}; {remedy}", state="store_not_shared")
