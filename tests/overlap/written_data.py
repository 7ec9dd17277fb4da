"""What a guest has written is still on a disk or in a snapshot, unless a command has announced its loss.

Each `write` entry of a disk's history stands for data. The check finds these entries in the pools and in the files of
the snapshot store. When the last file with an entry goes, `announced_losses.py` must cover that file.
"""

import os
from dataclasses import astuple
from typing import NamedTuple

from fleet.model.disks import ROOT
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from tests.overlap.disks import History, continues, read_file
from tests.overlap.violation import Violation

STORE = "the snapshot store"
LOST = "written data is lost"


class File(NamedTuple):
    storage: str  # the name of a shared storage, the name of a host, or `STORE`
    pool: str
    folder: str  # a uuid; that of a folder which was set aside has a suffix
    disk: str
    size_gb: int
    history: History

    @property
    def writes(self) -> set[str]:
        return {entry for entry in self.history if entry.startswith("write ")}


class WrittenData:
    def __init__(self, world) -> None:
        self.files: set[File] = set()
        self.snapshots: dict[str, list[File]] = {}  # by uuid, as they were published; also deleted ones
        self.shown: set[str] = set()  # the instances that their users have seen with a guest
        self._world = world
        self._store = DiskSnapshotStore(world.ctx.settings).folder
        self._relied_on: set[str] = set()  # entries

    def check(self) -> None:
        files = self._in_pools() | self._in_store()
        gone = self.files - files
        has_changed = files != self.files or self._world.db.has_changed
        self.files = files
        if gone:
            self._check_losses(gone)
        if has_changed:
            self._follow_users()

    def _check_losses(self, gone: set[File]) -> None:
        for file in gone:
            self._follow_stale_copies(file)
        lost = self._relied_on.difference(*(file.history for file in self.files))
        self._relied_on -= lost
        for entry in sorted(lost):
            holders = sorted(file for file in gone if entry in file.history)
            objections = [self._world.losses.objection(file, entry) for file in holders]
            if all(objections):
                raise Violation(f"{LOST} {objections[0]}", f"{entry} was only in {self._describe(holders[0])}")

    def _follow_stale_copies(self, gone: File) -> None:
        """The copy that a move has left behind may outlast the disk that a user gave up."""
        losses = self._world.losses
        if losses.objection_to_removal(gone):
            return
        copies = [file for file in self.files if (file.folder, file.disk) == (gone.folder, gone.disk)]
        if not any(file.storage == gone.storage and continues(file.history, gone.history) for file in copies):
            losses.give_up(file for file in copies if file.storage != gone.storage and file.writes <= gone.writes)

    def _follow_users(self) -> None:
        """A user relies on what a guest writes once fleet has shown that guest, so a create can still be undone."""
        for instance in self._world.db.rows("SELECT uuid FROM instances WHERE state IN ('running', 'stopped')"):
            self.shown.add(instance["uuid"])
        self._relied_on.update(*(file.writes for file in self.files if file.folder in self.shown))

    def _describe(self, file: File) -> str:
        uuid, dot, suffix = file.folder.partition(".")
        name = next((name for name, known in self._world.uuids.items() if known == uuid), uuid)
        return f"disk {file.disk} of {name}{dot}{suffix} on {file.storage}"

    def _in_pools(self) -> set[File]:
        return {
            File(storage, pool, name, disk, file.size_gb, file.history)
            for (pool, storage), folders in self._world.storages.items()
            for name, folder in folders.items()
            for disk, file in folder.files.items()
        }

    def _in_store(self) -> set[File]:
        """A file is read once, so the step `damage` does not count against fleet."""
        if not self._store.exists():
            return set()
        uuids = set(os.listdir(self._store)) - {"incoming", "hosts"}  # noqa: PTH208 - this runs after every call
        for uuid in uuids - self.snapshots.keys():
            self.snapshots[uuid] = [
                File(STORE, "", uuid, path.name.partition(".")[0].partition("-")[2] or ROOT, *astuple(read_file(path)))
                for path in sorted((self._store / uuid).glob("*.qcow2"))
            ]
        listed = [uuid for uuid in uuids if not (self._store / uuid / "deleted").exists()]
        return {file for uuid in listed for file in self.snapshots[uuid]}
