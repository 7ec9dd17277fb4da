"""Finds the boot loaders in a disk's EFI partitions.

Without a boot entry, the firmware tries only `EFI/BOOT`. But many installers write just their vendor's folder.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final
from uuid import UUID

from fleet.model.base.arch import ARM64
from fleet.storage.formats.boot_sector import SECTOR, has_boot_signature
from fleet.storage.formats.uefi.fat import Fat, NoFat, ReadAt

PARTITIONS_MAX: Final = 4
VENDORS_MAX: Final = 16  # in each partition

# In the order of preference: only shim has a signature that the firmware knows, and it starts GRUB.
_LOADER_NAMES: Final = (
    "shim{arch}.efi",
    "shim.efi",
    "grub{arch}.efi",
    "grub.efi",
    "systemd-boot{arch}.efi",
    "refind_{arch}.efi",
    "elilo.efi",
    "loader.efi",
    "boot{arch}.efi",
)
_GPT_HEADER: Final = struct.Struct("<8s64xQII")
_GPT_ENTRY: Final = struct.Struct("<16s16sQQ")
_GPT_ENTRIES_MAX: Final = 256
_GPT_EFI_TYPE: Final = UUID("c12a7328-f81f-11d2-ba4b-00a0c93ec93b").bytes_le
_MBR_EFI_TYPE: Final = 0xEF


@dataclass(frozen=True, slots=True, kw_only=True)
class Partition:
    number: int  # from 1
    first_sector: int
    sectors: int
    signature: bytes  # a GPT partition's own GUID, or the id of an MBR disk
    is_gpt: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Loader:
    partition: Partition
    vendor: str
    path: str  # with backslashes


def vendor_loaders(read: ReadAt, arch: str) -> list[Loader]:
    """Return a loader of each vendor, or nothing if the firmware finds a loader by itself."""
    suffix = "aa64" if arch == ARM64 else "x64"
    loaders = []
    for partition in islice(_efi_partitions(read), PARTITIONS_MAX):
        try:
            fat = Fat(partial(_read_in, read, partition))
        except NoFat:
            continue
        vendors = fat.inside(fat.root().get("efi"))
        if f"boot{suffix}.efi" in fat.inside(vendors.get("boot")):
            return []
        folders = [entry for entry in vendors.values() if entry.is_folder]
        for folder in folders[:VENDORS_MAX]:
            files = fat.inside(folder)
            names = [name.format(arch=suffix) for name in _LOADER_NAMES]
            inner_paths = [files[name].name for name in names if name in files]
            if "bootmgfw.efi" in fat.inside(files.get("boot")):
                inner_paths.append("Boot\\bootmgfw.efi")
            if inner_paths:
                path = f"\\EFI\\{folder.name}\\{inner_paths[0]}"
                loaders.append(Loader(partition=partition, vendor=folder.name, path=path))
    # On a disk with two systems, GRUB offers Windows too, but not the other way round.
    return sorted(loaders, key=lambda loader: loader.vendor.lower() == "microsoft")


def _read_in(read: ReadAt, partition: Partition, offset: int, length: int) -> bytes:
    return read(partition.first_sector * SECTOR + offset, length)


def _efi_partitions(read: ReadAt) -> Iterator[Partition]:
    magic, table_sector, entry_count, entry_bytes = _GPT_HEADER.unpack(read(SECTOR, _GPT_HEADER.size))
    if magic == b"EFI PART":
        for index in range(min(entry_count, _GPT_ENTRIES_MAX)):
            entry = read(table_sector * SECTOR + index * entry_bytes, _GPT_ENTRY.size)
            kind, guid, first, last = _GPT_ENTRY.unpack(entry)
            if kind == _GPT_EFI_TYPE and 0 < first <= last:
                sectors = last - first + 1
                yield Partition(number=index + 1, first_sector=first, sectors=sectors, signature=guid, is_gpt=True)
        return
    mbr = read(0, SECTOR)
    if has_boot_signature(mbr):
        for number, (kind, first, sectors) in enumerate(struct.iter_unpack("<4xB3xII", mbr[446:510]), start=1):
            if kind == _MBR_EFI_TYPE:
                yield Partition(
                    number=number, first_sector=first, sectors=sectors, signature=mbr[440:444], is_gpt=False
                )
