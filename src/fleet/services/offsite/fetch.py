"""Brings one snapshot back from the off-site repository, with the files of its ancestors."""

from collections.abc import Sequence
from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.base.short_ids import abbreviates
from fleet.model.errors import Conflict, NotFound
from fleet.model.snapshots.disk_snapshot import DiskSnapshotState
from fleet.services.disk_snapshots import rebuild, verification
from fleet.services.disk_snapshots.store import HIDDEN_MARK, DiskSnapshotStore
from fleet.services.offsite import index, sets
from fleet.services.offsite.index import Entry, Index
from fleet.services.offsite.restic import Restic
from fleet.services.offsite.sets import OffsiteSet
from fleet.services.offsite.staging import Staging

ROUNDS_MAX: Final = 3  # the rotation may remove an ancestor that the store had at the start


def fetch(
    db: Database, store: DiskSnapshotStore, restic: Restic, reference: str, *, set_name: str | None, by: str
) -> dict[str, Any]:
    """`reference` is a uuid, a name or NAMESPACE/NAME. The newest set that has it counts."""
    known = sets.listing(restic)
    searched = [sets.choose(known, set_name)] if set_name else [found for found in known if found.is_complete]
    offsite_set, listed, entry = _find(restic, searched, reference)
    _require_settled(db, entry)
    rows = disk_snapshots.stored(db, entry.files)
    damaged = {uuid: entry.files[uuid] for uuid, snapshot in rows.items() if snapshot.spoiled}
    staging = Staging(restic, offsite_set, store.folder)
    fetched_bytes = 0
    with staging.locked():
        wanted = index.absent(entry.files, store.folder) | damaged
        for _ in range(ROUNDS_MAX):
            if not wanted:
                break
            staging.require_space(index.size_of(wanted))
            staging.bring_folders(wanted, listed.snapshots_path, visible={entry.uuid})
            fetched_bytes += index.size_of(wanted)
            wanted = index.absent(entry.files, store.folder)
        (store.folder / entry.uuid / HIDDEN_MARK).unlink(missing_ok=True)
        row = rebuild.adopt(db, store, entry.uuid, by)
    if not fetched_bytes and row["result"] == "was listed":
        verification.suspect(db, disk_snapshots.stored(db, [entry.uuid])[entry.uuid])
        row["note"] = "no damage is known, so its files are verified now; if that spoils it, fetch it again"
    return row | {"set": offsite_set.name, "fetched_bytes": fetched_bytes}


def _find(restic: Restic, searched: Sequence[OffsiteSet], reference: str) -> tuple[OffsiteSet, Index, Entry]:
    for offsite_set in searched:
        listed = index.read(restic, offsite_set)
        named = [
            entry
            for entry in listed.snapshots
            if reference in {entry.uuid, entry.name, f"{entry.namespace}/{entry.name}"}
        ]
        named = named or [entry for entry in listed.snapshots if abbreviates(reference, entry.uuid)]
        if len(named) > 1:
            choices = ", ".join(f"{entry.namespace}/{entry.name}" for entry in named)
            raise Conflict(f"several snapshots have that name; write one of {choices}", state="ambiguous")
        if named:
            return offsite_set, listed, named[0]
    remedy = "`fleet ctl offsite list SET` shows those of a set"
    raise NotFound(f"the sets that were searched have no snapshot {reference!r}; {remedy}", missing="snapshot")


def _require_settled(db: Database, entry: Entry) -> None:
    """The API would remove the folder of such a row again."""
    states = disk_snapshots.states(db)
    if any(states.get(uuid) is DiskSnapshotState.DELETED for uuid in entry.files):
        problem = f"the files of snapshot {entry.name} or of an ancestor are being removed"
        raise Conflict(f"{problem}; try again in two minutes", state="busy")
