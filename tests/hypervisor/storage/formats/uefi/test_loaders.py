"""Loaders in EFI partitions that mtools has written."""

import random
import struct
from pathlib import Path

import pytest

from fleet.storage.formats.uefi.loaders import Loader, vendor_loaders
from tests.support.storage.efi_disks import DISK_ID, FIRST_SECTOR, PARTITION_GUID, SECTOR, write_efi_disk

pytestmark = pytest.mark.system

READS_MAX = 50_000
FILES = {
    "EFI/Microsoft/Boot/bootmgfw.efi": b"x",
    **{f"EFI/ubuntu/a file with a long name {number}": b"x" for number in range(12)},  # they fill several clusters
    "EFI/ubuntu/grubx64.efi": b"x",
    "EFI/ubuntu/shimx64.efi": b"x",
    "EFI/Dell/logs": b"x",
    "EFI/systemd/systemd-bootx64.efi": b"x",
}


def loaders_in(content: bytes, arch: str = "amd64") -> list[Loader]:
    reads = iter(range(READS_MAX))

    def read(offset: int, length: int) -> bytes:
        assert next(reads, None) is not None, "it reads without end"
        assert length <= 2**16
        return bytes(content[offset : offset + length]).ljust(length, b"\0")

    return vendor_loaders(read, arch)


def paths_in(disk: Path, arch: str = "amd64") -> list[str]:
    return [loader.path.lower() for loader in loaders_in(disk.read_bytes(), arch)]


@pytest.mark.parametrize(
    ("size_mb", "options", "kind"), [(1, [], b"FAT12"), (16, [], b"FAT16"), (40, ["-F"], b"FAT32")]
)
def test_each_vendor_has_its_best_loader_and_windows_is_last(tmp_path, size_mb, options, kind):
    disk = write_efi_disk(tmp_path / "disk", FILES, size_mb=size_mb, format_options=["-c", "1", *options])

    assert kind in disk.read_bytes()[FIRST_SECTOR * SECTOR :][:SECTOR]
    assert paths_in(disk) == [
        "\\efi\\ubuntu\\shimx64.efi",
        "\\efi\\systemd\\systemd-bootx64.efi",
        "\\efi\\microsoft\\boot\\bootmgfw.efi",
    ]


@pytest.mark.parametrize(("gpt", "number", "signature"), [(True, 2, PARTITION_GUID.bytes_le), (False, 1, DISK_ID)])
def test_partition_is_named_as_the_firmware_knows_it(tmp_path, gpt, number, signature):
    disk = write_efi_disk(tmp_path / "disk", {"EFI/debian/grubx64.efi": b"x"}, size_mb=2, gpt=gpt)

    [loader] = loaders_in(disk.read_bytes())

    partition = loader.partition
    assert (partition.number, partition.signature, partition.is_gpt) == (number, signature, gpt)
    assert (partition.first_sector, partition.sectors) == (FIRST_SECTOR, 4096)


def test_only_the_default_loader_of_the_own_architecture_needs_no_entry(tmp_path):
    files = {"efi/boot/bootx64.efi": b"x", "efi/debian/grubx64.efi": b"x", "efi/debian/grubaa64.efi": b"x"}
    disk = write_efi_disk(tmp_path / "disk", files)

    assert paths_in(disk) == []
    assert paths_in(disk, "arm64") == ["\\efi\\debian\\grubaa64.efi"]


def test_loops_and_damage_end_without_an_error(tmp_path):
    content = write_efi_disk(tmp_path / "disk", FILES, format_options=["-c", "1"]).read_bytes()
    start = FIRST_SECTOR * SECTOR
    looping = bytearray(content)
    looping[start + SECTOR : start + 2 * SECTOR] = struct.pack("<256H", *range(256))
    assert "Microsoft" in [loader.vendor for loader in loaders_in(looping)]

    chance = random.Random(1)
    damaged = bytearray(content)
    folders_at = content.index(b"UBUNTU", start) // SECTOR * SECTOR
    for _ in range(2000):
        offset = chance.choice([446, SECTOR + 72, 1152, start + 11, start + SECTOR, folders_at]) + chance.randrange(48)
        damaged[offset : offset + 2] = chance.randbytes(2)
        loaders_in(damaged)
        damaged[offset : offset + 2] = content[offset : offset + 2]
