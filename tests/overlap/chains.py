"""The chains of the snapshots, as the manifests in the store describe them."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from fleet.ledger.records.snapshots import disk_snapshots
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from tests.overlap.violation import Violation


def check_chains(world, ready_uuids: Iterable[str]) -> None:
    damaged = world.invariants.damaged_files
    store = DiskSnapshotStore(world.ctx.settings)
    for snapshot in disk_snapshots.stored(world.db, list(ready_uuids)).values():
        if not snapshot.has_increments and not snapshot.spoiled:
            continue
        files = {path for name in snapshot.disk_contents for path in _chain(store, snapshot.uuid, name)}
        for path in files - damaged:
            if not path.exists():
                raise Violation("a chain has lost a file", f"{snapshot.name} needs {path.name}")
        if snapshot.spoiled and not files & damaged:
            raise Violation("a sound snapshot is called spoiled", snapshot.name)


def _chain(store: DiskSnapshotStore, uuid: str, disk_name: str) -> Iterator[Path]:
    while uuid:
        if not store.has(uuid):
            raise Violation("a chain has lost a file", f"the folder {uuid} is gone")
        member = store.manifest(uuid).snapshot
        yield store.path_of(member, member.part_of(disk_name))
        uuid = member.links[disk_name].parent
