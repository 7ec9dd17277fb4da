"""Frees the files of hidden snapshots once nothing needs them. No files are ever merged.

| step                                     | after a crash, `catalogue.tidy`                |
|------------------------------------------|------------------------------------------------|
| the row becomes `hidden`                 | continues; the mark follows                    |
| the files of disks that nothing holds go | removes them again, and then corrects the row  |
| the row has fewer disks and fewer holds  | continues with its ancestors                   |
| without any hold, the row is `deleted`   | removes the folder                             |

Files go disk by disk: the chains of a guest's disks end in different nights, so each snapshot needs some file of the
one before. A new hold copies the holds of a ready snapshot, so a file that is not held never becomes held again.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import replace

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots, hidden_snapshots
from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, DiskSnapshotState
from fleet.model.snapshots.snapshot_chains import LINKS_MAX
from fleet.services.disk_snapshots.store import DiskSnapshotStore


def reclaim(db: Database, store: DiskSnapshotStore, instance_uuid: str | None = None) -> None:
    """The store must be proven: an empty mount point would show no unknown children."""
    hidden_snapshots.release_ended_holds(db, instance_uuid)
    if hidden_snapshots.with_unheld_files(db, instance_uuid):
        # This comes before the holds are read, so a child that a rebuild adds meanwhile is seen in one of both.
        for_unknown = needed_by_unknown(db, store)
        for _ in range(LINKS_MAX + 1):  # each round can free the parents of the round before
            if not _reclaim_round(db, store, instance_uuid, for_unknown):
                break
    hidden_snapshots.unpin_unheld(db, instance_uuid)


def needed_by_unknown(db: Database, store: DiskSnapshotStore) -> dict[str, set[str]]:
    """Return the disks, by the uuid of their snapshot, on which folders build that a restored ledger does not know."""
    uuids = store.uuids()
    known = {uuid for uuid, state in disk_snapshots.states(db).items() if state is not DiskSnapshotState.CREATING}
    needed = defaultdict(set)
    for uuid in uuids - known:
        try:
            links = store.manifest(uuid).snapshot.links
        except Conflict as error:
            if error.extra["state"] != "damaged":
                raise
            continue
        for name, link in links.items():
            needed[link.parent].add(name)
    return needed


def _reclaim_round(
    db: Database, store: DiskSnapshotStore, instance_uuid: str | None, for_unknown: Mapping[str, set[str]]
) -> bool:
    """Return whether anything was freed."""
    held = hidden_snapshots.with_unheld_files(db, instance_uuid)
    results = [
        _keep_only(db, store, snapshot, held[uuid] | for_unknown.get(uuid, set()))
        for uuid, snapshot in disk_snapshots.stored(db, list(held)).items()
    ]
    return any(results)


def _keep_only(db: Database, store: DiskSnapshotStore, snapshot: DiskSnapshot, disk_names: Collection[str]) -> bool:
    if not disk_names:
        is_deleted = hidden_snapshots.delete(db, snapshot.uuid)
        if is_deleted:
            store.remove(snapshot.uuid)
        return is_deleted
    reduced = replace(snapshot, kept_disks=tuple(sorted(filter(snapshot.has_file_of, disk_names))))
    if reduced.kept_disks in {snapshot.kept_disks, ()}:
        return False
    store.mark_hidden(snapshot.uuid)
    store.remove_parts(snapshot, snapshot.contents.keys() - reduced.contents.keys())
    hidden_snapshots.keep(db, reduced)
    return True
