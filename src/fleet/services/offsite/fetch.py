"""Brings one snapshot back from the off-site repository, with the files of its ancestors."""

from collections.abc import Sequence
from typing import Any, Final

from fleet.ledger.backup import offsite
from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.actor import Actor
from fleet.model.base.short_ids import abbreviates
from fleet.model.errors import Conflict, NotFound
from fleet.model.input_errors import first_few
from fleet.model.snapshots.disk_snapshot import DiskSnapshotState
from fleet.services.disk_snapshots import rebuild
from fleet.services.disk_snapshots.store import HIDDEN_MARK, DiskSnapshotStore
from fleet.services.offsite import index, sets
from fleet.services.offsite.index import Entry, Index, Indexes
from fleet.services.offsite.restic import Restic
from fleet.services.offsite.set_file import SetFile
from fleet.services.offsite.sets import OffsiteSet
from fleet.services.offsite.staging import Staging

ROUNDS_MAX: Final = 3  # the rotation may remove an ancestor that the store had at the start


def fetch(
    db: Database, store: DiskSnapshotStore, restic: Restic, reference: str, *, set_name: str | None, by: Actor
) -> dict[str, Any]:
    """`reference` is a uuid, a name or NAMESPACE/NAME. The newest set that has it says which snapshot is meant."""
    known = sets.listing(restic)
    indexes = Indexes(restic)
    searched = [sets.choose(known, set_name)] if set_name else [found for found in known if not found.is_draft]
    offsite_set, listed, entry = _find(indexes, searched, reference)
    _require_settled(db, entry)
    staging = Staging(restic, indexes, sets.beginning_with(offsite_set, known), store.folder)
    fetched_bytes = 0
    with staging.locked():
        files = staging.described(entry.files, listed.sums)
        wanted = staging.needed(files)
        was_intact = not wanted
        for _ in range(ROUNDS_MAX):
            if not wanted:
                break
            _bring(db, staging, store, entry, wanted)
            fetched_bytes += sum(file.size_bytes for file in wanted)
            wanted = index.absent(files, store.folder)
        (store.folder / entry.uuid / HIDDEN_MARK).unlink(missing_ok=True)
        row = rebuild.adopt(db, store, entry.uuid, by)
    if was_intact and row["result"] == rebuild.REPAIRED:
        row["result"] = "unchanged"
    if was_intact and not row["note"]:
        row["note"] = "the store has all its files intact"
    return row | {"set": offsite_set.name, "fetched_bytes": fetched_bytes}


def _bring(db: Database, staging: Staging, store: DiskSnapshotStore, entry: Entry, wanted: Sequence[SetFile]) -> None:
    staging.require_space(wanted)
    lost = staging.gather(wanted)
    if not lost:
        staging.place(wanted, visible={entry.uuid})
        return
    # A repaired file may help other snapshots, but a new folder would only be a leftover.
    staging.place([file for file in wanted if file not in lost and store.has(file.uuid)], visible=())
    offsite.suspect(db)
    file, reason = next(iter(lost.items()))
    problem = f"snapshot {entry.name} needs the file {file.in_store}, and no set has it intact ({reason})"
    raise Conflict(f"{problem}; use another snapshot", state="damaged")


def _find(indexes: Indexes, searched: Sequence[OffsiteSet], reference: str) -> tuple[OffsiteSet, Index, Entry]:
    for offsite_set, listed in indexes.readable(searched):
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
    unreadable = [offsite_set.name for offsite_set in searched if indexes.of(offsite_set) is None]
    remedy = "`fleet ctl offsite list SET` shows those of a set"
    if unreadable:
        remedy = f"it may have been in {', '.join(first_few(unreadable))}, whose list the repository has lost"
    raise NotFound(f"the sets that were searched have no snapshot {reference!r}; {remedy}", missing="snapshot")


def _require_settled(db: Database, entry: Entry) -> None:
    """The API would remove the folder of such a row again."""
    states = disk_snapshots.states(db)
    if any(states.get(uuid) is DiskSnapshotState.DELETED for uuid in entry.files):
        problem = f"the files of snapshot {entry.name} or of an ancestor are being removed"
        raise Conflict(f"{problem}; try again in two minutes", state="busy")
