"""One pass over a disk: it sums each block, and writes the blocks that differ from the parent's."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, Protocol

from fleet.disk_stream.nbd import Extent
from fleet.disk_stream.qcow2_writer import Qcow2Writer
from fleet.disk_stream.sums import BLOCK_BYTES, SUM_BYTES, ZERO_SUM, SumsReader, SumsWriter, block_count, sum_of

# QEMU allocates a buffer for each read. glibc maps fresh pages for it, which triples QEMU's processor time, until a
# larger buffer has been freed (M_MMAP_THRESHOLD in mallopt(3)). So the reads get shorter after the first long read.
LONG_READ_BLOCKS: Final = 64
READ_BLOCKS: Final = 32
HOLE_BLOCKS: Final = 2**14  # in one step


class ReadableDisk(Protocol):
    @property
    def size_bytes(self) -> int: ...

    def extents(self, offset: int) -> Sequence[Extent]:
        """Return the next extents from this offset on, at least one."""

    def read_into(self, offset: int, buffer: memoryview) -> None: ...


class Step(NamedTuple):
    done_bytes: int  # of the disk, so far
    data_bytes: int  # in this step; zeros do not count


class _Run(NamedTuple):
    first: int
    blocks: int
    is_hole: bool


def copy_blocks(
    disk: ReadableDisk, file: Qcow2Writer, sums: SumsWriter, parent: SumsReader | None = None
) -> Iterator[Step]:
    """Copy the disk in short steps, and yield after each. Without a parent, the file is a full copy."""
    buffer = memoryview(bytearray(LONG_READ_BLOCKS * BLOCK_BYTES))
    for run in _runs(disk):
        offset = run.first * BLOCK_BYTES
        end = min(disk.size_bytes, offset + run.blocks * BLOCK_BYTES)
        if run.is_hole:
            new_sums = ZERO_SUM * run.blocks
            data_blocks = 0
        else:
            content = buffer[: end - offset]
            disk.read_into(offset, content)
            found = [sum_of(content[start : start + BLOCK_BYTES]) for start in range(0, len(content), BLOCK_BYTES)]
            new_sums = b"".join(found)
            data_blocks = run.blocks - found.count(ZERO_SUM)
        old_sums = ZERO_SUM * run.blocks if parent is None else parent.read(run.blocks)
        for number, new_sum in _differences(new_sums, old_sums):
            if new_sum == ZERO_SUM:
                file.write_zeros(run.first + number)
            else:
                file.write_block(run.first + number, content[number * BLOCK_BYTES : (number + 1) * BLOCK_BYTES])
        sums.write(new_sums)
        yield Step(end, data_blocks * BLOCK_BYTES)


def _differences(new_sums: bytes, old_sums: bytes) -> Iterator[tuple[int, bytes]]:
    """Every block beyond the end of the parent differs, because an earlier and larger ancestor may have data there."""
    if new_sums == old_sums:
        return
    for number, start in enumerate(range(0, len(new_sums), SUM_BYTES)):
        new_sum = new_sums[start : start + SUM_BYTES]
        if new_sum != old_sums[start : start + SUM_BYTES]:
            yield number, new_sum


def _runs(disk: ReadableDisk) -> Iterator[_Run]:
    """Cover the disk with runs of whole blocks."""
    next_block = 0
    offset = 0
    read_blocks = LONG_READ_BLOCKS
    while offset < disk.size_bytes:
        for extent in disk.extents(offset):
            offset += extent.size_bytes
            # A block that has any data is read.
            if offset >= disk.size_bytes:
                end_block = block_count(disk.size_bytes)
            else:
                end_block = offset // BLOCK_BYTES if extent.is_zero else block_count(offset)
            while next_block < end_block:
                blocks = min(HOLE_BLOCKS if extent.is_zero else read_blocks, end_block - next_block)
                yield _Run(next_block, blocks, extent.is_zero)
                next_block += blocks
                if not extent.is_zero and blocks == LONG_READ_BLOCKS:
                    read_blocks = READ_BLOCKS
