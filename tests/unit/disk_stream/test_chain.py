"""Joining the files of a disk."""

import random
import tracemalloc
from contextlib import suppress
from dataclasses import replace
from itertools import islice

import pytest

from fleet.disk_stream import increment_mark
from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.stored_file import DamagedDisk, StoredFile
from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB, MIB
from tests.support.storage.stored_disks import chain_files, chain_of, qcow2_of, stored_file, sums_of


def filled(byte: int) -> bytes:
    return bytes([byte]) * BLOCK_BYTES


def counted(file: StoredFile, counts: list[int]) -> StoredFile:
    def read_range(offset: int, count: int) -> bytes:
        counts.append(count)
        return file.read_range(offset, count)

    return replace(file, read_range=read_range)


VERSIONS = [
    (GIB, {0: filled(1), 1: filled(2), 2: filled(3), 9000: filled(4)}),
    (GIB, {0: filled(5), 2: filled(3), 9000: filled(4)}),
    (3 * GIB, {0: filled(5), 1: filled(6), 9000: filled(4), 40_000: filled(7)}),
    (MIB, {0: filled(5), 1: filled(6)}),
    (GIB, {0: filled(5), 1: filled(6), 3: filled(8)}),
]


@pytest.mark.parametrize("length", range(1, len(VERSIONS) + 1))
def test_chain_yields_its_newest_version_through_discard_growth_and_shrinking(length: int) -> None:
    disk_bytes, blocks = VERSIONS[length - 1]
    chain = chain_of(VERSIONS[:length]).open()
    assert (chain.disk_bytes, chain.count_blocks()) == (disk_bytes, len(blocks))
    assert list(chain.blocks()) == sorted(blocks.items())


@pytest.mark.parametrize(("missing", "problem"), [(0, "its disk ends before"), (1, "differs from"), (2, "no file has")])
def test_chain_without_one_of_its_files_is_damaged(missing: int, problem: str) -> None:
    whole = chain_of(VERSIONS[:3])
    files = [file for number, file in enumerate(whole.files) if number != missing]
    chain = replace(whole, files=files).open()
    with pytest.raises(DamagedDisk, match=problem):
        list(islice(chain.blocks(), chain.count_blocks()))


def test_no_changed_byte_yields_a_wrong_disk_or_another_error() -> None:
    rng = random.Random(84)
    files = [*chain_files(VERSIONS[:3]), sums_of(*VERSIONS[2])]
    used = [(number, at) for number, file in enumerate(files) for at, byte in enumerate(file) if byte or at < 112]
    damaged_count = 0
    for number, at in rng.sample(used, 150):
        stored = [stored_file(file) for file in files]
        changed = bytearray(files[number])
        changed[at] ^= 1 << rng.randrange(8)
        stored[number] = stored_file(bytes(changed), stored[number].sha256)
        try:
            assert dict(StoredDisk(stored[:-1], stored[-1]).open().blocks()) == VERSIONS[2][1]
        except DamagedDisk:
            damaged_count += 1
    assert damaged_count > 20


def test_hostile_file_raises_only_damage() -> None:
    rng = random.Random(84)
    content = qcow2_of(MIB, {0: filled(1), 3: filled(2)})
    used = [at for at, byte in enumerate(content) if byte or at < 112]
    for _ in range(200):
        changed = bytearray(content)
        for at in rng.sample(used, 3):
            changed[at] = rng.randrange(256)
        with suppress(DamagedDisk):
            disk = StoredDisk([stored_file(bytes(changed))]).open()
            assert disk.count_blocks() == len(list(disk.blocks()))


def test_small_file_cannot_repeat_its_table_for_a_large_disk() -> None:
    content = bytearray(qcow2_of(4096 * GIB, {0: filled(1)}))
    l1_offset = int.from_bytes(content[40:48])
    content[l1_offset : l1_offset + BLOCK_BYTES] = content[l1_offset : l1_offset + 8] * (BLOCK_BYTES // 8)

    with pytest.raises(DamagedDisk, match="more tables than fit"):
        StoredDisk([stored_file(bytes(content))]).open().count_blocks()


def test_file_without_sums_is_fetched_once_and_checked_at_its_end() -> None:
    rng = random.Random(84)
    blocks = {index: rng.randbytes(BLOCK_BYTES) for index in range(160)}
    content = qcow2_of(GIB, blocks)
    counts: list[int] = []

    assert dict(StoredDisk([counted(stored_file(content), counts)]).open().blocks()) == blocks
    assert sum(counts) < len(content) + MIB
    assert len(counts) < 8
    with pytest.raises(DamagedDisk, match="its SHA-256 is"):
        list(StoredDisk([stored_file(content, "0" * 64)]).open().blocks())


def test_long_chain_of_dense_files_needs_little_memory() -> None:
    """Each of the 31 files gives every 31st block, so all are read side by side, in their longest ranges."""
    block = random.Random(84).randbytes(BLOCK_BYTES)
    count = 31 * 40
    own_blocks = [dict.fromkeys(range(number, count, 31), block) for number in range(31)]
    files = [stored_file(qcow2_of(GIB, blocks)) for blocks in own_blocks]
    disk = StoredDisk(files, stored_file(sums_of(GIB, dict.fromkeys(range(count), block))))

    tracemalloc.start()
    try:
        assert sum(1 for _ in disk.open().blocks()) == count
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 64 * MIB < count * BLOCK_BYTES


def test_chain_may_mix_marked_increments_with_those_of_0_5_0() -> None:
    newest, older, full = chain_files(VERSIONS[:3])
    files = [stored_file(file) for file in (newest, increment_mark.unmarked(older, 0), full)]

    assert dict(StoredDisk(files, stored_file(sums_of(*VERSIONS[2]))).open().blocks()) == VERSIONS[2][1]


def test_increment_is_no_disk_and_names_no_other_backing_file() -> None:
    increment, full = chain_files(VERSIONS[:2])
    sums = stored_file(sums_of(*VERSIONS[1]))
    foreign = increment.replace(b"/dev/null/", b"/etc/motd/")

    for files, its_sums in (([increment], None), ([foreign, full], sums)):
        with pytest.raises(DamagedDisk, match="needs another file"):
            StoredDisk([stored_file(file) for file in files], its_sums).open()
