"""A disk snapshot: a complete copy of an instance's disks on the control plane.

Users call it a snapshot. In the code that word alone means the scheduler's cached view of the nodes.

A disk's file is a full copy, or an increment with the blocks that differ from the same disk in an earlier snapshot, its
parent. The files from an increment back to the full copy are its chain.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, Self

from fleet.model.data_disks import DATA_DISKS_MAX
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk, with_root
from fleet.model.errors import Conflict
from fleet.model.image import Firmware
from fleet.model.snapshots.descent import Descent
from fleet.model.storage.disk_identity import DiskIds

EVERY_SECONDS_MIN: Final = 60
EVERY_SECONDS_MAX: Final = 366 * 86_400
FREEZE_PROBLEM_CHARACTERS_MAX: Final = 255
KEEP_DEFAULT: Final = 7
KEEP_MAX: Final = 1000
IMPORT_IDLE_SECONDS_MAX: Final = 900  # then an unfinished import is abandoned

# A part is one file of a snapshot: a disk (`DiskSnapshot.part_of`), its sums (`sums_part`), or the variables of UEFI.
VARIABLES: Final = "variables"
_SUMS: Final = ".sums"
SUMS_ID: Final = "sums"


class DiskSnapshotState(StrEnum):
    CREATING = "creating"  # it counts only while its operation is unfinished, or its import receives data
    READY = "ready"
    HIDDEN = "hidden"  # deleted, but a chain or a hold still needs some of its files
    DELETED = "deleted"  # the row stays until the files are gone


class Damage(StrEnum):
    """What is wrong with a stored file."""

    MISSING = "missing"
    WRONG_SIZE = "wrong_size"
    ALTERED = "altered"
    UNREADABLE = "unreadable"
    ORPHANED = "orphaned"  # it is an increment, and the ledger lacks its parent


@dataclass(frozen=True, slots=True)
class Content:
    size_bytes: int = 0
    sha256: str = ""


@dataclass(frozen=True, slots=True)
class Link:
    """The place of a disk's file in its chain."""

    sums: Content = Content()  # the file with a sum for each block of the whole disk
    parent: str = ""  # the uuid of a snapshot; empty for a full copy
    parent_sha256: str = ""  # of the parent's file of this disk
    depth: int = 0  # the number of its ancestors
    ancestors_bytes: int = 0  # the size of their files of this disk
    planned_links: int = 0  # of the chain that this full copy begins; 0: the most that a chain can have


@dataclass(frozen=True, slots=True)
class DiskFile:
    id: str  # SUMS_ID, or the uuid of the snapshot that has this file of the chain
    size_bytes: int
    sha256: str


@dataclass(frozen=True, slots=True)
class DiskFiles:
    """All that a reader of one disk needs."""

    chain: tuple[DiskFile, ...]  # the newest first, and the full copy last
    sums: DiskFile | None


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSnapshot:
    uuid: str
    name: str
    namespace: str
    instance_uuid: str  # an import has its own uuid here, so that a descent can name it
    instance_name: str
    operation_uuid: str  # that takes it; empty for an import
    cpus: int
    memory_mb: int
    disk_gb: int
    image: str
    image_id: str | None  # None: the instance had no registered image
    firmware: Firmware
    scheduled: bool
    rotating: bool  # a later scheduled snapshot may replace it
    required: bool = False  # by the cluster's policy, so a tenant cannot delete it
    may_expire: bool = False  # that policy itself has taken it, after the upgrade
    expires_at_us: int | None = None  # as the delete of its guest has announced
    state: DiskSnapshotState = DiskSnapshotState.CREATING
    frozen: bool = False  # a guest agent had frozen the file systems
    freeze_problem: str | None = None  # why the agent did not; None also if the guest was off, or had no agent
    size_bytes: int = 0  # of the root disk; while it is being created: what its upload has reserved
    sha256: str = ""
    variables_size_bytes: int = 0
    variables_sha256: str = ""
    created_at_us: int = 0
    taken_at_us: int | None = None  # when the copy began, or the import last received data
    descent: Descent = ()  # of the disk at that time; empty: unknown
    pool: str = DEFAULT_POOL  # of the root disk
    data_disks: tuple[Disk, ...] = ()  # of the instance at that time, including those that are left out
    data_contents: Mapping[str, Content] = field(default_factory=dict)  # by the name of the disk
    disk_ids: DiskIds | None = None  # stored(0.3.0): its snapshots have none, and their disks match by name
    links: Mapping[str, Link] = field(default_factory=dict)  # by the name of the disk; one without sums has none
    kept_disks: tuple[str, ...] | None = None  # those whose files a hidden snapshot still has; None: it has all files
    spoiled: bool = False  # a file that it needs is damaged, its own or an ancestor's
    verified_at_us: int | None = None  # each of its own files has been read and checked since then
    verify_requested_at_us: int | None = None  # None: no verification is waiting or running

    @property
    def is_good(self) -> bool:
        return self.state is DiskSnapshotState.READY and not self.spoiled

    @property
    def has_increments(self) -> bool:
        return any(link.parent for link in self.links.values())

    @property
    def is_imported(self) -> bool:
        return not self.operation_uuid

    @property
    def disks(self) -> tuple[Disk, ...]:
        """The disks that it holds."""
        return with_root(self.disk_gb, (disk for disk in self.data_disks if disk.snapshot), self.pool)

    @property
    def left_out(self) -> tuple[Disk, ...]:
        return tuple(disk for disk in self.data_disks if not disk.snapshot)

    @property
    def holds_data_disks(self) -> bool:
        return len(self.disks) > 1

    @property
    def disk_contents(self) -> dict[str, Content]:
        """By the name of the disk."""
        known = {**self.data_contents, ROOT: Content(self.size_bytes, self.sha256)}
        return {disk.name: known.get(disk.name, Content()) for disk in self.disks}

    @property
    def contents(self) -> dict[str, Content]:
        """Its own files in the store, by part."""
        contents = {}
        for name, content in self.disk_contents.items():
            if not self.has_file_of(name):
                continue
            contents[self.part_of(name)] = content
            if name in self.links:
                contents[sums_part(self.part_of(name))] = self.links[name].sums
        if self.variables_size_bytes and self.kept_disks is None:
            contents[VARIABLES] = Content(self.variables_size_bytes, self.variables_sha256)
        return contents

    @property
    def stored_bytes(self) -> int:
        return sum(content.size_bytes for content in self.contents.values())

    @property
    def chain_bytes(self) -> int:
        """The size of all files that it needs, its own and its ancestors'."""
        return self.stored_bytes + sum(link.ancestors_bytes for link in self.links.values())

    def has_file_of(self, disk_name: str) -> bool:
        return disk_name in self.disk_contents and (self.kept_disks is None or disk_name in self.kept_disks)

    def part_of(self, disk_name: str) -> str:
        return disk_part(disk_name, len(self.disks))

    def disk_in(self, part: str) -> str | None:
        """Return the name of the disk whose blocks are in this part. None: it has sums or variables."""
        return next((disk.name for disk in self.disks if self.part_of(disk.name) == part), None)

    def is_increment(self, disk_name: str) -> bool:
        return disk_name in self.links and bool(self.links[disk_name].parent)

    def file_name(self, part: str) -> str:
        """`PART.qcow2` is always a whole disk, which any tool can read. So an increment has another name."""
        disk_name = self.disk_in(part)
        if disk_name is None:
            return f"{part}.fd" if part == VARIABLES else part
        return f"{part}.increment.qcow2" if self.is_increment(disk_name) else f"{part}.qcow2"

    def with_contents(self, by_disk: Mapping[str, Content]) -> Self:
        data_contents = dict(by_disk)
        root = data_contents.pop(ROOT)
        return replace(self, size_bytes=root.size_bytes, sha256=root.sha256, data_contents=data_contents)

    def with_part(self, part: str, content: Content) -> Self:
        if part == VARIABLES:
            return replace(self, variables_size_bytes=content.size_bytes, variables_sha256=content.sha256)
        if (disk_name := self.disk_in(part)) is not None:
            return self.with_contents({**self.disk_contents, disk_name: content})
        [disk_name] = (name for name in self.links if sums_part(self.part_of(name)) == part)
        return replace(self, links={**self.links, disk_name: replace(self.links[disk_name], sums=content)})

    def with_sizes(self, gb_by_disk: Mapping[str, int]) -> Self:
        data_disks = tuple(replace(disk, size_gb=gb_by_disk.get(disk.name, disk.size_gb)) for disk in self.data_disks)
        return replace(self, disk_gb=gb_by_disk[ROOT], data_disks=data_disks)

    def chosen(self, names: Collection[str] | None) -> tuple[Disk, ...]:
        """Return the held disks that have these names. None chooses all, also in `fits` and `merged_with`."""
        return tuple(disk for disk in self.disks if names is None or disk.name in names)

    def namesakes(self, instance_uuid: str, data_disks: Iterable[Disk], ids: DiskIds) -> list[str]:
        """Return the names under which an instance has one disk, and the snapshot holds another."""
        if self.disk_ids is None:
            return []
        names = [disk.name for disk in data_disks if disk.name in self.disk_contents]
        if instance_uuid != self.instance_uuid:  # such a restore is meant to replace the disks of the create
            names = [name for name in names if name in ids]
        return [name for name in names if ids.get(name) != self.disk_ids.get(name)]

    def fits(self, data_disks: Iterable[Disk], names: Collection[str] | None = None) -> bool:
        """Whether an instance with these data disks needs no further or larger one for a restore."""
        sizes_gb = {disk.name: disk.size_gb for disk in data_disks}
        return all(held.size_gb <= sizes_gb.get(held.name, 0) for held in self.chosen(names) if held.name != ROOT)

    def merged_with(self, data_disks: Iterable[Disk], names: Collection[str] | None = None) -> tuple[Disk, ...]:
        """Return the data disks that an instance has after a restore. Raise Conflict if they are too many.

        A present disk keeps its pool, its options and a larger size. One that was removed comes back as it was.
        """
        merged = {disk.name: disk for disk in data_disks}
        for held in self.chosen(names):
            if held.name == ROOT:
                continue
            present = merged.get(held.name, held)
            merged[held.name] = replace(present, size_gb=max(present.size_gb, held.size_gb))
        if len(merged) > DATA_DISKS_MAX:
            problem = f"with those of snapshot {self.name}, the instance would have {len(merged)} data disks"
            remedy = "remove one that the snapshot lacks, or create a new instance from the snapshot"
            raise Conflict(f"{problem}, and at most {DATA_DISKS_MAX} are allowed; {remedy}")
        return tuple(merged.values())


def sums_part(part: str) -> str:
    return part + _SUMS


def disk_part(disk_name: str, disk_count: int) -> str:
    """The part `disk` is always the whole snapshot, so a snapshot of several disks has no such part."""
    return "disk" if disk_count == 1 else f"disk-{disk_name}"
