"""The values by which a pool tells a driver where a disk is."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Self


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume:
    """What stores one disk, and how QEMU opens it. Only its pool knows what the location means."""

    location: str  # the path of a file, or the name of a network disk
    format: str
    base: Path | None = None  # the cached image that backs it
    direct_io: bool = True
    network_source: str | None = None  # libvirt's <source> element, with protocol and credentials; None: it is a file
    is_new: bool = field(default=False, compare=False)  # `create` knows that it has just made it, so it is unused

    @classmethod
    def of_file(cls, path: Path, base: Path | None = None, *, direct_io: bool = True) -> Self:
        return cls(location=str(path), format=path.suffix[1:], base=base, direct_io=direct_io)

    @property
    def basename(self) -> str:
        """Unique among the guest's volumes in the pool, and the same on all nodes."""
        return self.location.rpartition("/")[2]


@dataclass(frozen=True, slots=True)
class PendingVolume:
    """A volume that is written under a temporary name, so that nobody takes an incomplete volume for a disk."""

    temporary: Volume
    final: Volume
    is_formatted: bool = True  # False: whoever fills it also gives it its format and size
