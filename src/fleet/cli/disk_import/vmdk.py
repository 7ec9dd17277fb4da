"""The files that a VMDK refers to. Its data is in one sparse file, or in the extents that its descriptor lists.

qemu-img never reads a user's descriptor. It would follow any path, and skip an extent whose line it cannot parse.
"""

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.hypervisor.boot_sector import SECTOR
from fleet.hypervisor.image_file import MIB, BadImage

SPARSE_MAGIC: Final = b"KDMV"
DESCRIPTOR_BYTES_MAX: Final = MIB
DELTA: Final = "only the changes to another file, its parent; merge the guest's snapshots, or clone the disk"
ONE_EXTENT: Final = "only one extent of a VMDK; give the small .vmdk file that lists all of them"

_CAPACITY: Final = slice(12, 20)  # in the header of a sparse file, in sectors
_CREATE_TYPE: Final = re.compile(rb'createType\s*=\s*"(\w+)"', re.IGNORECASE)
_PARENT: Final = re.compile(rb"parentFileNameHint|parentCID\s*=\s*(?!ffffffff)\w", re.IGNORECASE)
_ENCODING: Final = re.compile(rb'encoding\s*=\s*"([\w-]+)"', re.IGNORECASE)
_SETTING: Final = re.compile(r"[\w.]+\s*=.*")
_EXTENT: Final = re.compile(r'(?:RW|RDONLY)\s+(\d{1,15})\s+(FLAT|VMFS|SPARSE)\s+"([^"]+)"(?:\s+(\d{1,15}))?')


@dataclass(frozen=True, slots=True, kw_only=True)
class Extent:
    path: Path
    is_sparse: bool
    sectors: int
    first_sector: int  # in its file, unless that is sparse


def check_single_file(path: Path, head: bytes) -> None:
    """The name in its embedded descriptor does not matter: qemu-img ignores it, so that the file can be renamed."""
    _sparse_sectors(path, head)
    descriptor = _text(head[SECTOR:])
    if _PARENT.search(descriptor):
        raise BadImage(f"{path} is {DELTA}")
    create_type = _CREATE_TYPE.search(descriptor)
    if create_type is None or create_type[1].lower() not in {b"monolithicsparse", b"streamoptimized"}:
        raise BadImage(f"{path} is {ONE_EXTENT}")


def is_descriptor(head: bytes, size_bytes: int) -> bool:
    return size_bytes <= DESCRIPTOR_BYTES_MAX and _CREATE_TYPE.search(_text(head)) is not None


def read_extents(descriptor: Path) -> tuple[Extent, ...]:
    """Raise BadImage unless each extent is a complete, regular file in the descriptor's folder."""
    content = _text(descriptor.read_bytes())
    if _PARENT.search(content):
        raise BadImage(f"{descriptor} is {DELTA}")
    if b"encryption.keysafe" in content.lower():
        raise BadImage(f"{descriptor} is encrypted; decrypt the guest first")
    extents = []
    for number, line in enumerate(map(str.strip, _decoded(content).splitlines()), start=1):
        if not line or line.startswith("#") or _SETTING.fullmatch(line):
            continue
        match = _EXTENT.fullmatch(line)
        if match is None:
            problem = f"line {number} of {descriptor} is not an extent of type FLAT, VMFS or SPARSE"
            raise BadImage(f"{problem}; clone the disk, or export the guest as OVF")
        sectors, kind, name, first_sector = match.groups(default="0")
        path = _extent_path(descriptor, name)
        extent = Extent(path=path, is_sparse=kind == "SPARSE", sectors=int(sectors), first_sector=int(first_sector))
        _require_length(extent)
        extents.append(extent)
    if not extents:
        raise BadImage(f"{descriptor} lists no extents; copy it again")
    return tuple(extents)


def write_descriptor(folder: Path, extents: Sequence[Extent]) -> Path:
    """Return a descriptor that names exactly these extents, through links whose names need no quoting."""
    lines = ["version=1", "CID=fffffffe", "parentCID=ffffffff", 'createType="twoGbMaxExtentFlat"']
    for index, extent in enumerate(extents):
        link = folder / f"extent-{index}"
        link.symlink_to(extent.path)
        location = f'SPARSE "{link.name}"' if extent.is_sparse else f'FLAT "{link.name}" {extent.first_sector}'
        lines.append(f"RW {extent.sectors} {location}")
    descriptor = folder / "disk.vmdk"
    descriptor.write_text("\n".join(lines) + "\n", encoding="ascii")
    return descriptor


def _text(padded: bytes) -> bytes:
    return padded.partition(b"\0")[0]


def _decoded(content: bytes) -> str:
    """VMware on Windows writes the names of extents in the code page that the descriptor declares."""
    for encoding in (b"utf-8-sig", *_ENCODING.findall(content)):
        try:
            return content.decode(encoding.decode())
        except (UnicodeError, LookupError):
            continue
    return os.fsdecode(content)


def _extent_path(descriptor: Path, name: str) -> Path:
    folder = descriptor.resolve().parent
    path = folder / name
    if path.parent != folder or path.is_symlink():
        problem = f"{descriptor} refers to {name}, which is a link or in another folder"
        raise BadImage(f"{problem}; its extents must be files in its own folder")
    if not path.is_file():
        raise BadImage(f"{descriptor} needs the file {name}; copy that into the same folder")
    return path


def _require_length(extent: Extent) -> None:
    """qemu-img would fill a short extent with zeros, or shift those that follow."""
    if extent.is_sparse:
        with extent.path.open("rb") as file:
            is_whole = _sparse_sectors(extent.path, file.read(SECTOR)) == extent.sectors
    else:
        is_whole = extent.path.stat().st_size >= (extent.first_sector + extent.sectors) * SECTOR
    if not is_whole:
        raise BadImage(f"{extent.path} does not hold the {extent.sectors} sectors of its descriptor; copy it again")


def _sparse_sectors(path: Path, head: bytes) -> int:
    if not head.startswith(SPARSE_MAGIC) or len(head) < SECTOR:
        raise BadImage(f"{path} lacks the header of a sparse VMDK; copy it again")
    sectors = int.from_bytes(head[_CAPACITY], "little")
    if not sectors:  # qemu-img would then open the extents of its embedded descriptor
        raise BadImage(f"{path} has no data of its own, and refers to other files; clone the disk")
    return sectors
