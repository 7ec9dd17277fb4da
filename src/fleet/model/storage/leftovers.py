"""Leftovers: disks that were set aside, and files without an owner."""

import hashlib
import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple, Self

ID_PATTERN: Final = "[0-9a-f]{16}"
# UUID, UUID.SUFFIX or UUID/FILE. All other names in a pool are not fleet's.
ENTRY_NAME: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}([./]\w[\w.-]{0,199})?", re.ASCII)
UUID_CHARACTERS: Final = 36
INCOMING: Final = "incoming."  # begins the FILE of a snapshot's disk that is not staged yet


class LeftoverOrigin(StrEnum):
    EVACUATION = "evacuation"
    DROPPED_DISK = "dropped_disk"
    DISK_MOVE = "disk_move"
    ADOPTED_DISK = "adopted_disk"
    OLD_COPY = "old_copy"
    UNDELETABLE = "undeletable"
    SET_ASIDE = "set_aside"  # for a reason that the suffix does not tell
    UNFINISHED_PURGE = "unfinished_purge"
    UNFINISHED_RESTORE = "unfinished_restore"
    DELETED_INSTANCE = "deleted_instance"
    LOST_INSTANCE = "lost_instance"
    UNKNOWN_INSTANCE = "unknown_instance"
    UNKNOWN_DISK = "unknown_disk"
    UNKNOWN_IMAGE = "unknown_image"
    UNKNOWN_SNAPSHOT = "unknown_snapshot"


class AsideReason(StrEnum):
    """The REASON in POOL/UUID.REASON-TAG."""

    EVACUATED = "evacuated"
    DROPPED = "dropped"
    UNLISTED = "unlisted"
    OUTDATED = "outdated"
    MOVED = "moved"
    UNDELETABLE = "undeletable"  # another program kept the pool from removing it
    KEPT = "kept"  # a note that names a file outside the pool
    WITHDRAWN = "withdrawn"  # this and the next are the steps of a purge, and their TAG is the leftover's id
    PURGING = "purging"

    def suffix(self, uuid: str) -> str:
        return f"{self}-{uuid[-8:]}"


ASIDE_ORIGINS: Final[dict[str, LeftoverOrigin]] = {
    AsideReason.EVACUATED: LeftoverOrigin.EVACUATION,
    AsideReason.DROPPED: LeftoverOrigin.DROPPED_DISK,
    AsideReason.UNLISTED: LeftoverOrigin.UNKNOWN_DISK,
    AsideReason.OUTDATED: LeftoverOrigin.OLD_COPY,
    AsideReason.MOVED: LeftoverOrigin.DISK_MOVE,
    AsideReason.UNDELETABLE: LeftoverOrigin.UNDELETABLE,
    AsideReason.KEPT: LeftoverOrigin.ADOPTED_DISK,
    AsideReason.WITHDRAWN: LeftoverOrigin.UNFINISHED_PURGE,
    AsideReason.PURGING: LeftoverOrigin.UNFINISHED_PURGE,
}


class LeftoverId(NamedTuple):
    """Three digests. A purge searches only the `place`, and the `version` ties it to the files that were listed."""

    place: str
    name: str
    version: str

    @classmethod
    def of(cls, place: str, name: str, stamp: str) -> Self:
        return cls(_digest(place, 4), _digest(name, 8), _digest(stamp, 4))

    @classmethod
    def parse(cls, text: str) -> Self:
        return cls(text[:4], text[4:12], text[12:])

    def is_in(self, place: str) -> bool:
        return self.place == _digest(place, len(self.place))

    def __str__(self) -> str:
        return "".join(self)


@dataclass(frozen=True, slots=True)
class Footprint:
    size_bytes: int  # occupied, so without the holes of a sparse file
    changed_at_us: int  # when it was last written or moved
    stamp: str  # changes when a file comes, goes or is written, but not when the whole is renamed


UNMEASURED: Final = Footprint(0, 0, "")  # no purge accepts this stamp


@dataclass(frozen=True, slots=True)
class PoolEntry:
    """A guest's folder, a folder that was set aside, or a disk or staged restore inside a guest's folder."""

    name: str  # relative to the pool; see `ENTRY_NAME`
    disks: tuple[str, ...]
    footprint: Footprint
    kept_path: str | None = None  # the file that a note names; only the host of that file reports it
    location: str | None = None  # None: it is at its name in the folder of the page
    obstacle: str | None = None  # why the pool cannot remove it, with the remedy; only a measured entry has it

    @property
    def instance_uuid(self) -> str:
        return self.name[:UUID_CHARACTERS]

    @property
    def is_nested(self) -> bool:
        return "/" in self.name

    @property
    def is_incoming(self) -> bool:
        return self.name.startswith(f"/{INCOMING}", UUID_CHARACTERS)

    @property
    def suffix(self) -> str:
        """Empty unless the entry was set aside."""
        return "" if self.is_nested else self.name.partition(".")[2]

    def id_in(self, place: str) -> LeftoverId:
        """The renames of a purge keep the id, so that the same command finishes a purge that was killed."""
        present = LeftoverId.of(place, self.name, self.footprint.stamp)
        reason, _, tag = self.suffix.partition("-")
        if reason not in {AsideReason.WITHDRAWN, AsideReason.PURGING} or not re.fullmatch(ID_PATTERN, tag):
            return present
        listed = LeftoverId.parse(tag)
        version = listed.version if reason == AsideReason.PURGING else present.version
        return LeftoverId(present.place, listed.name, version)


@dataclass(frozen=True, slots=True)
class PoolPage:
    folder: str = ""  # the pool's path on the node
    entries: tuple[PoolEntry, ...] = ()
    next_start: str | None = None  # None: this is the last page
    has_identity: bool = False  # then the page counts only if the ledger has accepted the pool from that node


@dataclass(frozen=True, slots=True, kw_only=True)
class Leftover:
    id: str
    origin: LeftoverOrigin
    name: str  # relative to its pool or store
    path: str
    footprint: Footprint
    pool: str | None = None  # None: it is on a control host
    storage: str | None = None  # None: it is not on shared storage
    nodes: tuple[str, ...] = ()
    instance_uuid: str | None = None
    instance_name: str | None = None
    namespace: str | None = None
    disks: tuple[str, ...] = ()
    in_use: str | None = None  # why it cannot be purged now


def is_note(entry_name: str) -> bool:
    return entry_name.startswith(f".{AsideReason.KEPT}-", UUID_CHARACTERS)


def is_undeletable(entry_name: str) -> bool:
    return entry_name.startswith(f".{AsideReason.UNDELETABLE}-", UUID_CHARACTERS)


def _digest(text: str, characters: int) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:characters]
