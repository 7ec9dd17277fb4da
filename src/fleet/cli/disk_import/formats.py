"""Identifies a disk file before qemu-img sees it.

qemu-img would open any file that a disk names, and it takes whatever it does not know for a raw disk.
"""

import os
import re
import stat
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final
from uuid import UUID

from fleet.cli.disk_import import vmdk
from fleet.client.errors import reason
from fleet.hypervisor.boot_sector import SECTOR, has_boot_signature, partitions_end
from fleet.hypervisor.image_file import HEAD_BYTES, QCOW2_MAGIC, BadImage, read_facts, read_new_facts

_UNPACK: Final = "unpack it, and give the disks that are in it"
_CONVERT: Final = "convert it first, with: qemu-img convert -f {} -O qcow2 FILE NEW.qcow2"
_VHD_MAGIC: Final = b"conectix"  # a VHD of fixed size has it only in its last sector
_VHD: Final = f"a VHD image; {_CONVERT.format('vpc')}"
# Offset, magic bytes, and what the file is.
_UNSUPPORTED: Final = (
    (257, b"ustar", "an OVA or tar archive; unpack it with `tar xf`, and give the disks that are in it"),
    (0, b"VMA\0", "a Proxmox backup (VMA); unpack it with `vma extract`, and give the disks that are in it"),
    (0, b"\x1f\x8b\x08", f"compressed (gz); {_UNPACK}"),
    (0, b"\xfd7zXZ\0", f"compressed (xz); {_UNPACK}"),
    (0, b"BZh", f"compressed (bz2); {_UNPACK}"),
    (0, b"\x28\xb5\x2f\xfd", f"compressed (zstd); {_UNPACK}"),
    (0, b"\x04\x22\x4d\x18", f"compressed (lz4); {_UNPACK}"),
    (0, b"\x89LZO", f"compressed (lzo); {_UNPACK}"),
    (0, b"PK\x03\x04", f"compressed (zip); {_UNPACK}"),
    (0, b"7z\xbc\xaf\x27\x1c", f"compressed (7z); {_UNPACK}"),
    (0, b"Rar!\x1a\x07", f"compressed (rar); {_UNPACK}"),
    (0, _VHD_MAGIC, _VHD),
    (0, b"QED\0", f"a QED image; {_CONVERT.format('qed')}"),
    (0, b"WithoutFreeSpace", f"a Parallels image; {_CONVERT.format('parallels')}"),
    (0, b"WithouFreSpacExt", f"a Parallels image; {_CONVERT.format('parallels')}"),
    (0, b"COWD", vmdk.DELTA),
    (0, b"\xbe\xba\xfe\xca\0\0\0\0", vmdk.DELTA),  # SEsparse
)
_DESCRIPTIONS: Final = frozenset({".ovf", ".vmx", ".vbox", ".conf", ".xml"})
_NEVER_RAW: Final = frozenset({".qcow2", ".vmdk", ".vhdx", ".avhdx", ".vdi"})

_VDI_MAGIC: Final = b"\x7f\x10\xda\xbe"
_VDI_HEADER: Final = struct.Struct("<76xI264xI28xI8xI")  # type, offset of the data, block size, allocated blocks
_VDI_WHOLE_TYPES: Final = frozenset({1, 2})  # dynamic and fixed

_VHDX_REGIONS_OFFSET: Final = 192 * 1024
_VHDX_TABLE_BYTES: Final = 64 * 1024
_VHDX_METADATA: Final = UUID("8b7ca206-4790-4b9a-b8fe-575f050f886e").bytes_le
_VHDX_PARENT_LOCATOR: Final = UUID("a8d35f2d-b30b-454d-abf7-d3d84834ab0c").bytes_le


@dataclass(frozen=True, slots=True)
class SourceDisk:
    path: Path
    format: str  # as qemu-img names it
    extents: tuple[vmdk.Extent, ...] = ()  # of a VMDK whose data is in further files


def inspect(path: Path, *, is_root: bool) -> SourceDisk:
    """Raise BadImage unless the file or block device is a whole disk in a supported format."""
    try:
        mode = path.stat().st_mode
        if not stat.S_ISREG(mode) and not stat.S_ISBLK(mode):
            raise BadImage(f"{path} is neither a regular file nor a block device")
        with path.open("rb") as file:
            return _identify(file, path, is_root=is_root)
    except OSError as error:
        raise BadImage(f"{error.filename or path} cannot be read: {reason(error)}") from None


def _identify(file: BinaryIO, path: Path, *, is_root: bool) -> SourceDisk:
    head = file.read(HEAD_BYTES)
    size_bytes = file.seek(0, os.SEEK_END)  # `stat` has none for a block device
    if not size_bytes:
        raise BadImage(f"{path} is empty")
    if head.startswith(QCOW2_MAGIC):
        read_facts(file, str(path), size_bytes)
        return SourceDisk(path, "qcow2")
    if head.startswith(vmdk.SPARSE_MAGIC):
        vmdk.check_single_file(path, head)
        return SourceDisk(path, "vmdk")
    if head.startswith(b"vhdxfile"):
        _check_vhdx(file, path, size_bytes)
        return SourceDisk(path, "vhdx")
    if head.startswith(_VDI_MAGIC, 64):
        _check_vdi(path, head, size_bytes)
        return SourceDisk(path, "vdi")
    for offset, magic, description in _UNSUPPORTED:
        if head.startswith(magic, offset):
            raise BadImage(f"{path} is {description}")
    if vmdk.is_descriptor(head, size_bytes):
        return SourceDisk(path, "vmdk", vmdk.read_extents(path))
    _check_raw(file, path, size_bytes)
    if is_root:
        _check_raw_root(file, path, head, size_bytes)
    return SourceDisk(path, "raw")


def _check_vhdx(file: BinaryIO, path: Path, size_bytes: int) -> None:
    file.seek(_VHDX_REGIONS_OFFSET)
    _, _, entry = file.read(_VHDX_TABLE_BYTES).partition(_VHDX_METADATA)
    metadata_offset = int.from_bytes(entry[:8], "little")
    if not 0 < metadata_offset < size_bytes:
        raise BadImage(f"{path} is a truncated or damaged VHDX; copy it again")
    file.seek(metadata_offset)
    if _VHDX_PARENT_LOCATOR in file.read(_VHDX_TABLE_BYTES):
        raise BadImage(f"{path} is {vmdk.DELTA}")


def _check_vdi(path: Path, head: bytes, size_bytes: int) -> None:
    if size_bytes < _VDI_HEADER.size:
        raise BadImage(f"{path} is truncated; copy it again")
    image_type, data_offset, block_bytes, blocks = _VDI_HEADER.unpack_from(head)
    if image_type not in _VDI_WHOLE_TYPES:
        raise BadImage(f"{path} is {vmdk.DELTA}")
    if size_bytes < data_offset + blocks * block_bytes:  # qemu-img would read the rest as zeros
        raise BadImage(f"{path} is truncated; copy it again")


def _check_raw(file: BinaryIO, path: Path, size_bytes: int) -> None:
    """A raw data disk may begin with any bytes, so its name and its length must tell."""
    name = path.name.lower()
    suffix = path.suffix.lower()
    file.seek(max(0, size_bytes - SECTOR))
    if file.read(SECTOR).startswith(_VHD_MAGIC):
        raise BadImage(f"{path} is {_VHD}")
    if suffix in _DESCRIPTIONS:
        raise BadImage(f"{path} describes a guest; give the files of its disks")
    if re.search(r"-f\d{3,}\.vmdk$", name):
        raise BadImage(f"{path} is {vmdk.ONE_EXTENT}")
    if suffix in _NEVER_RAW and not name.endswith("-flat.vmdk"):
        raise BadImage(
            f"{path} lacks the header of a {suffix} file; copy it again, or name it .raw if it is a raw disk"
        )
    if size_bytes % SECTOR:
        problem = f"its length, {size_bytes} bytes, is not a multiple of {SECTOR}"
        raise BadImage(f"{path} is truncated, or not a qcow2, raw, VMDK, VHDX or VDI disk: {problem}")


def _check_raw_root(file: BinaryIO, path: Path, head: bytes, size_bytes: int) -> None:
    if not has_boot_signature(head):
        raise BadImage(f"{path} has no boot sector; give the whole disk that the guest boots from, not a partition")
    facts = read_new_facts(file, str(path), size_bytes)
    if not facts.proves_length and partitions_end(head) > size_bytes:
        raise BadImage(f"{path} is truncated: its partitions need {partitions_end(head)} bytes; copy it again")
