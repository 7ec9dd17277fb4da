"""Reading a disk out of the store: the files that it needs, and ranges of them. Nodes and clients join the files."""

import os
from collections.abc import Collection
from contextlib import closing
from typing import BinaryIO

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots, saved_guests, snapshot_holds
from fleet.model.disks import ROOT
from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import SUMS_ID, DiskFile, DiskFiles, DiskSnapshot, sums_part
from fleet.services.disk_snapshots import chains, verification
from fleet.services.disk_snapshots.store import DiskSnapshotStore, store_errors


def files_of(db: Database, snapshot: DiskSnapshot, disk_name: str) -> DiskFiles:
    chain = []
    for member in chains.chain_of(db, snapshot, disk_name):
        content = member.disk_contents[disk_name]
        chain.append(DiskFile(member.uuid, content.size_bytes, content.sha256))
    link = snapshot.links.get(disk_name)
    return DiskFiles(tuple(chain), None if link is None else DiskFile(SUMS_ID, link.sums.size_bytes, link.sums.sha256))


def read_range(
    db: Database, store: DiskSnapshotStore, snapshot: DiskSnapshot, *, disk_name: str, file_id: str, span: range
) -> bytes:
    """The span is cut at the file's end."""
    owner, part = _find_file(db, snapshot, disk_name, file_id)
    try:
        with store_errors(), closing(store.open(owner, part)) as file:
            return os.pread(file.fileno(), len(span), span.start)
    except Conflict:
        verification.suspect(db, snapshot)
        raise


def open_whole(db: Database, store: DiskSnapshotStore, snapshot: DiskSnapshot, disk_name: str) -> BinaryIO:
    try:
        return store.open(snapshot, snapshot.part_of(disk_name))
    except Conflict:
        verification.suspect(db, snapshot)
        raise


def _find_file(db: Database, snapshot: DiskSnapshot, disk_name: str, file_id: str) -> tuple[DiskSnapshot, str]:
    """A long chain takes hundreds of ranges, so this loads only the ancestor in question."""
    if file_id == SUMS_ID and disk_name in snapshot.links:
        return snapshot, sums_part(snapshot.part_of(disk_name))
    if file_id == snapshot.uuid:
        return snapshot, snapshot.part_of(disk_name)
    if file_id in snapshot_holds.held_by(db, snapshot.uuid, disk_name):
        ancestor = disk_snapshots.stored(db, [file_id]).get(file_id)
        if ancestor is not None and ancestor.part_of(disk_name) in ancestor.contents:
            return ancestor, ancestor.part_of(disk_name)
    raise Conflict(f"disk {disk_name} of snapshot {snapshot.name} has no file {file_id}")


def restores_tpm(db: Database, uuid: str | None, disk_names: Collection[str] | None = None) -> bool:
    """Whether these disks bring the state of a TPM, so that their node needs `Feature.TPM`. None chooses all disks."""
    has_root = disk_names is None or ROOT in disk_names
    return uuid is not None and has_root and saved_guests.had_tpm(db, uuid)
