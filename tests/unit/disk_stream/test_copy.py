"""Chains of copies of a disk that changes at random. Their reader is the one of a restore."""

import io
import random
import tracemalloc
from dataclasses import dataclass

import pytest

from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.copy import copy_blocks
from fleet.disk_stream.nbd import Extent
from fleet.disk_stream.qcow2_writer import Qcow2Writer
from fleet.disk_stream.sums import BLOCK_BYTES, SumsReader, SumsWriter
from fleet.model.base.units import GIB, MIB
from fleet.model.disks import ROOT, Disk
from fleet.model.operations.progress import never, no_progress
from fleet.storage.incoming_disk import IncomingDisk
from tests.support.storage.stored_disks import stored_file

SECTOR = 512


@dataclass
class MemoryDisk:
    """Its extents end at any sector, and it calls some zeros data."""

    content: bytearray
    chance: random.Random
    read_bytes: int = 0

    @property
    def size_bytes(self) -> int:
        return len(self.content)

    def extents(self, offset: int) -> list[Extent]:
        piece = self.content[offset : offset + self.chance.choice([1, 100, 128, 700]) * SECTOR]
        return [Extent(len(piece), is_zero=piece.count(0) == len(piece) and self.chance.random() < 0.8)]

    def read_into(self, offset: int, buffer: memoryview) -> None:
        buffer[:] = self.content[offset : offset + len(buffer)]
        self.read_bytes += len(buffer)


def copy_of(disk: MemoryDisk, parent_sums: bytes | None) -> tuple[bytes, bytes]:
    file = bytearray()
    sums = bytearray()
    writer = Qcow2Writer(disk.size_bytes, file.extend)
    sums_writer = SumsWriter(sums.extend)
    parent = None if parent_sums is None else SumsReader(io.BytesIO(parent_sums))
    steps = list(copy_blocks(disk, writer, sums_writer, parent))
    assert steps[-1].done_bytes == disk.size_bytes
    header = writer.finish()
    sums_writer.finish()
    return header + file[len(header) :], bytes(sums)


def restored(files: list[bytes], sums: bytes, size_bytes: int) -> bytearray:
    content = bytearray(size_bytes + BLOCK_BYTES)
    stored = StoredDisk([stored_file(file) for file in reversed(files)], stored_file(sums))
    for index, block in IncomingDisk(stored, Disk(ROOT, 1), no_progress, never).blocks():
        content[index * BLOCK_BYTES : (index + 1) * BLOCK_BYTES] = block
    return content[:size_bytes]


@pytest.mark.parametrize("seed", range(5))
def test_each_link_restores_its_disk_through_writes_discards_and_resizes(seed):
    chance = random.Random(seed)
    content = bytearray(20 * BLOCK_BYTES)
    files = []
    sums = None
    for _ in range(15):
        if chance.random() < 0.4:
            size_bytes = chance.randrange(1000, 3000) * SECTOR
            content = content[:size_bytes].ljust(size_bytes, b"\0")
        for fill in (chance.randbytes, bytes):
            start = chance.randrange(len(content))
            end = min(len(content), start + chance.choice([1, SECTOR, 4 * BLOCK_BYTES]))
            content[start:end] = fill(end - start)

        file, sums = copy_of(MemoryDisk(content, chance), sums)

        files.append(file)
        assert restored(files, sums, len(content)) == content


def test_an_increment_holds_only_the_changed_block():
    chance = random.Random(1)
    disk = MemoryDisk(bytearray(chance.randbytes(100 * BLOCK_BYTES)), chance)
    _, sums = copy_of(disk, None)
    unchanged, _ = copy_of(disk, sums)
    disk.content[50 * BLOCK_BYTES] ^= 1
    changed, _ = copy_of(disk, sums)

    assert len(unchanged) == 4 * BLOCK_BYTES
    assert len(changed) == len(unchanged) + 3 * BLOCK_BYTES  # a little more than a cluster, and its table


def test_holes_are_not_read():
    disk = MemoryDisk(bytearray(10 * BLOCK_BYTES), random.Random(1))
    disk.extents = lambda _offset: [
        Extent(BLOCK_BYTES + SECTOR, is_zero=True),
        Extent(SECTOR, is_zero=False),
        Extent(9 * BLOCK_BYTES - 2 * SECTOR, is_zero=True),
    ]
    copy_of(disk, None)
    assert disk.read_bytes == BLOCK_BYTES


def test_reads_get_shorter_after_the_first_long_read_so_that_qemu_reuses_its_buffer():
    disk = MemoryDisk(bytearray(13 * MIB), random.Random(1))
    disk.extents = lambda _offset: [
        Extent(MIB, is_zero=False),
        Extent(4 * MIB, is_zero=True),
        Extent(8 * MIB, is_zero=False),
    ]
    reads = []
    disk.read_into = lambda offset, buffer: reads.append((offset // MIB, len(buffer) // MIB))
    copy_of(disk, None)
    assert reads == [(0, 1), (5, 4), (9, 2), (11, 2)]


def test_memory_does_not_grow_with_the_disk():
    class LargeDisk:
        """It has one block of data in each 512 MiB."""

        size_bytes = 64 * GIB

        def extents(self, offset: int) -> list[Extent]:
            return [Extent(BLOCK_BYTES, is_zero=False), Extent(GIB // 2 - BLOCK_BYTES, is_zero=True)]

        def read_into(self, offset: int, buffer: memoryview) -> None:
            buffer[0] = 1

    tracemalloc.start()
    try:
        file = Qcow2Writer(LargeDisk.size_bytes, len)
        for _step in copy_blocks(LargeDisk(), file, SumsWriter(len)):
            pass
        file.finish()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 8 * MIB  # its sums alone have 16 MiB, and its tables 8
