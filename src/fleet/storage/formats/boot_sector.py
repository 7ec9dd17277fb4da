"""The first sectors of a disk, which tell its length and the firmware that can boot it."""

import struct
from typing import Final, Protocol

SECTOR: Final = 512
_BOOT_CODE: Final = slice(0, 440)
_PARTITIONS: Final = slice(446, 510)  # a GPT disk has one entry here, which covers the disk
_SIGNATURE: Final = slice(510, 512)
_ACTIVE: Final = 0x80
_WHOLE_DISK: Final = 0xFFFFFFFF  # the length in the protective entry of a GPT disk, whatever its size


class Readable(Protocol):
    def seek(self, offset: int, /) -> object: ...
    def read(self, size: int, /) -> bytes: ...


def has_boot_signature(sector: bytes) -> bool:
    return sector[_SIGNATURE] == b"\x55\xaa"


def boots_only_by_uefi(sector: bytes) -> bool:
    """The disk has partitions, but no code that a BIOS could start."""
    return has_boot_signature(sector) and any(sector[_PARTITIONS]) and not any(sector[_BOOT_CODE])


def partitions_end(sector: bytes) -> int:
    """Return the length in bytes that an MBR's partitions need; 0 if it has none."""
    if not has_boot_signature(sector):
        return 0
    entries = list(struct.iter_unpack("<B3xB3xII", sector[_PARTITIONS]))
    if any(status not in {0, _ACTIVE} for status, *_ in entries):  # the boot code of a file system, not a table
        return 0
    ends = [first + count for _, kind, first, count in entries if kind and 0 < count < _WHOLE_DISK]
    return max(ends, default=0) * SECTOR


def gpt_end(head: bytes) -> int:
    """Return the length in bytes up to the end of the backup GPT; 0 if the disk has no GPT."""
    if not head.startswith(b"EFI PART", SECTOR):
        return 0
    last_sector = int.from_bytes(head[SECTOR + 32 : SECTOR + 40], "little")
    return (last_sector + 1) * SECTOR
