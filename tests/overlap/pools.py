"""A model of a storage pool as one host sees it: the guests' folders, their files and their marks."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import count

from fleet.model.disks import ROOT
from fleet.model.domains.driver_errors import refused
from fleet.model.storage.disk_move import stale_suffix
from fleet.model.storage.leftovers import Footprint, PoolEntry
from tests.overlap.disks import Disk

BULK = "bulk"


@dataclass
class Folder:
    files: dict[str, Disk] = field(default_factory=dict)  # by the disk's name
    own_disk: bool = False  # the root disk comes from a snapshot, and has no base
    mark: tuple[str, str] | None = None  # "copy", "shared" or "domain", and the node that wrote it
    domain_marks: set[str] = field(default_factory=set)  # the nodes that have marked it as used by their domain
    lock: tuple[str, float] | None = None  # a dead host, and until when the shared storage keeps its lock on the disk
    taken: set[str] = field(default_factory=set)  # the disks that were set aside into this folder, if they had a file
    switched: set[str] = field(default_factory=set)  # the disks that a move has marked as current
    has_rescue_disk: bool = False

    @property
    def disk(self) -> Disk | None:
        return self.files.get(ROOT)


@dataclass
class Pool:
    host: str
    storage: str  # empty: it is local
    folders: dict[str, Folder]  # by uuid; hosts on shared storage have the same dictionary
    is_offline: bool = False  # for this host

    def files(self, uuid: str) -> dict[str, Disk]:
        return self.folders[uuid].files if uuid in self.folders else {}

    def folder(self, uuid: str) -> Folder:
        return self.folders.setdefault(uuid, Folder())

    def set_aside(self, uuid: str, suffix: str) -> str | None:
        kept = f"{uuid}.{suffix}"
        if uuid in self.folders and kept not in self.folders:
            self.folders[kept] = self.folders.pop(uuid)
        return kept if kept in self.folders else None

    def set_aside_disk(self, uuid: str, name: str, suffix: str) -> None:
        aside = self.folder(f"{uuid}.{suffix}")
        if name not in aside.taken and name in self.files(uuid):
            _move(name, self.folders[uuid], aside)
        aside.taken.add(name)

    def put_back_disk(self, uuid: str, name: str, suffix: str) -> None:
        aside = self.folders.get(f"{uuid}.{suffix}", Folder())
        aside.taken.discard(name)
        if name in aside.files:
            self._mark(uuid, None)
            _move(name, aside, self.folders[uuid])

    def keep_stale_copy(self, uuid: str, name: str) -> str | None:
        stale = self.folders.pop(f"{uuid}.{stale_suffix(name)}", Folder())
        if not stale.files:
            return None
        kept = next(f"{uuid}.moved-{number}" for number in count() if f"{uuid}.moved-{number}" not in self.folders)
        self.folders[kept] = stale
        return kept

    def clear_disks(self, uuid: str) -> None:
        suffix = next(f"outdated-{number}" for number in count() if f"{uuid}.outdated-{number}" not in self.folders)
        for name, file in list(self.files(uuid).items()):
            if not file.history[-1].startswith("blank"):
                self.set_aside_disk(uuid, name, suffix)
        self.files(uuid).clear()

    def entries(self) -> dict[str, PoolEntry]:
        found = []
        for name, folder in sorted(self.folders.items()):
            found.append(self._entry(name, folder.files, folder.mark))
            nested = [] if "." in name else sorted(folder.files)
            for disk in nested:
                file_name = "disk.qcow2" if disk == ROOT else f"data.{disk}.qcow2"
                found.append(self._entry(f"{name}/{file_name}", {disk: folder.files[disk]}))
        return {entry.name: entry for entry in found}

    def purge(self, name: str, stamp: str) -> None:
        entry = self.entries().get(name)
        if entry is None:
            return
        if entry.footprint.stamp != stamp:
            raise refused("its files have changed since they were listed")
        if entry.is_nested:
            del self.files(entry.instance_uuid)[entry.disks[0]]
        else:
            del self.folders[name]

    def _entry(self, name: str, files: dict[str, Disk], mark: tuple[str, str] | None = None) -> PoolEntry:
        size_bytes = sum(file.size_gb for file in files.values()) * 2**30
        stamp = repr((self.storage or self.host, files, mark))
        return PoolEntry(name, tuple(sorted(files)), Footprint(size_bytes, 0, stamp))

    def has_own_copy(self, uuid: str) -> bool:
        return uuid in self.folders and self.folders[uuid].mark == ("copy", self.host)

    def mark_creating(self, uuid: str) -> None:
        if self.storage:
            is_taken_over = self.folder(uuid).mark in {("shared", self.host), ("domain", self.host)}
            self._mark(uuid, "copy" if self._is_free(uuid) and not is_taken_over else "domain")

    def mark_receiving(self, uuid: str, names: Iterable[str], *, shared: bool) -> None:
        if shared and not all(name in self.files(uuid) for name in names):
            raise refused("the nodes do not share the guest's folder")
        if not shared and not self._is_free(uuid):
            raise refused("the folder holds a disk of the guest already")
        self._mark(uuid, "shared" if shared else "copy")

    def mark_sending(self, uuid: str, destination: str, *, shared: bool) -> None:
        mark = self.folders.get(uuid, Folder()).mark
        if shared:
            if mark != ("shared", destination):
                raise refused("the nodes do not share the guest's folder")
        elif mark in {("copy", destination), ("shared", destination)}:
            self._mark(uuid, None)
            raise refused("both nodes share the guest's folder")
        else:
            self._mark(uuid, "copy")

    def _is_free(self, uuid: str) -> bool:
        return not self.files(uuid) or self.has_own_copy(uuid)

    def _mark(self, uuid: str, kind: str | None) -> None:
        self.folder(uuid).mark = (kind, self.host) if kind else None
        self.folder(uuid).domain_marks.clear()
        self.folder(uuid).switched.clear()


def _move(name: str, source: Folder, target: Folder) -> None:
    target.files[name] = source.files.pop(name)
    if name == ROOT:
        target.own_disk = source.own_disk
        source.own_disk = False
