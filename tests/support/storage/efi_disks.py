"""Raw disks with an EFI partition, which mtools formats, and small variable stores."""

import struct
import subprocess
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from uuid import UUID

from fleet.storage.formats.uefi.variable_store import FOR_ALL, GLOBAL, Variable, with_variables
from tests.provision import MTOOLS, required

SECTOR = 512
FIRST_SECTOR = 2048
PARTITION_GUID = UUID("0b5e7c1a-1111-4222-8333-444455556666")
EFI_TYPE = UUID("c12a7328-f81f-11d2-ba4b-00a0c93ec93b")
DISK_ID = b"\x01\x02\x03\x04"
_TABLE_SECTORS = 32


def write_efi_disk(
    disk: Path, files: Mapping[str, bytes], *, size_mb: int = 16, gpt: bool = True, format_options: Sequence[str] = ()
) -> Path:
    """The size and `format_options` choose the kind of FAT. On a GPT, the partition is the second."""
    sectors = size_mb * 2048
    last_sector = 2 * FIRST_SECTOR + sectors - 1
    kind, first, count = (0xEE, 1, last_sector) if gpt else (0xEF, FIRST_SECTOR, sectors)
    with disk.open("wb") as file:
        file.write((bytes(440) + DISK_ID + struct.pack("<6xB3xII", kind, first, count)).ljust(510, b"\0") + b"\x55\xaa")
        if gpt:
            entry = EFI_TYPE.bytes_le + PARTITION_GUID.bytes_le
            entry += struct.pack("<QQ", FIRST_SECTOR, FIRST_SECTOR + sectors - 1)
            table = (bytes(128) + entry).ljust(_TABLE_SECTORS * SECTOR, b"\0")
            file.write(_gpt_header(last_sector, table) + table)
        file.truncate((last_sector + 1) * SECTOR)
    mtools = required(MTOOLS)

    def run(command: str, *arguments: str, content: bytes = b"") -> None:
        words = [mtools.path, "-c", command, "-i", f"{disk}@@{FIRST_SECTOR * SECTOR}", *arguments]
        subprocess.run(words, input=content, env=mtools.environment(), timeout=60, check=True)

    run("mformat", "-T", str(sectors), "-h", "64", "-s", "32", *format_options, "::")
    folders = dict.fromkeys(folder for name in files for folder in reversed(PurePosixPath(name).parents[:-1]))
    run("mmd", *(f"::{folder}" for folder in folders))
    for name, content in files.items():
        run("mcopy", "-", f"::{name}", content=content)
    return disk


def _gpt_header(last_sector: int, table: bytes) -> bytes:
    def header(checksum: int) -> bytes:
        start = struct.pack("<8sIII4x", b"EFI PART", 0x10000, 92, checksum)
        sectors = struct.pack("<QQQQ", 1, last_sector, 2 + _TABLE_SECTORS, last_sector - 1 - _TABLE_SECTORS)
        return start + sectors + DISK_ID * 4 + struct.pack("<QIII", 2, len(table) // 128, 128, zlib.crc32(table))

    return header(zlib.crc32(header(0))).ljust(SECTOR, b"\0")


def variable(name: str, data: bytes = b"x", vendor: UUID = GLOBAL) -> Variable:
    return Variable(vendor=vendor, name=name, attributes=FOR_ALL, data=data)


def flash(*variables: Variable, size: int = 8192) -> bytes:
    """Return a flash file whose store fills its first half."""
    volume_header = (bytes(40) + b"_FVH" + struct.pack("<4xH", 72)).ljust(72, b"\0")
    store_header = UUID("aaf32c78-947b-439a-a180-2e144ec37792").bytes_le + struct.pack(
        "<IBB6x", size // 2 - 72, 90, 254
    )
    return with_variables((volume_header + store_header).ljust(size, b"\xff"), variables)
