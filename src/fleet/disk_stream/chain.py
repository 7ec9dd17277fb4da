"""Joins the stored files of a disk to the stream of its blocks, with fixed memory.

| the disk is stored as                     | read by      | proof of the result                   |
|-------------------------------------------|--------------|---------------------------------------|
| a full copy, its increments, and sums     | `Chain`      | each block has its sum                |
| one qcow2 of any kind, such as an import  | `SingleFile` | the file has its SHA-256, at the end  |

So the blocks are right only once `blocks` has ended without DamagedDisk.
"""

import heapq
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final

from fleet.disk_stream.qcow2_reader import Cluster, Qcow2Reader
from fleet.disk_stream.qcow2_writer import TABLE_ENTRIES
from fleet.disk_stream.stored_file import RANGE_BYTES_MAX, DamagedDisk, FileCursor, HashingReader, StoredFile
from fleet.disk_stream.sums import BLOCK_BYTES, SUM_BYTES, ZERO_SUM, BadSums, SumsReader, block_count, sum_of

BUFFERED_BYTES_MAX: Final = 48 * 2**20  # for the ranges of all increments together

Block = tuple[int, bytes]  # its index in the disk, and its BLOCK_BYTES bytes


@dataclass(frozen=True, slots=True)
class StoredDisk:
    files: Sequence[StoredFile]  # the newest first, and the full copy last
    sums: StoredFile | None = None  # of the whole disk; increments always have them

    def open(self) -> "Chain | SingleFile":
        if self.sums is not None:
            return Chain(self.files, self.sums)
        [file] = self.files
        return SingleFile(file)


class Chain:
    """Each block is fetched and unpacked once, from the newest file that has it."""

    def __init__(self, files: Sequence[StoredFile], sums: StoredFile) -> None:
        self._readers = [Qcow2Reader(file.read, is_in_chain=True) for file in files]
        self._sums = sums
        self.disk_bytes = self._readers[0].disk_bytes
        for reader in self._readers:
            if reader.cluster_bytes != BLOCK_BYTES or reader.clusters_per_table != TABLE_ENTRIES:
                raise DamagedDisk("the clusters of a file are not the blocks of its sums")

    def count_blocks(self) -> int:
        """Return how many blocks `blocks` yields. This checks the file of sums."""
        return sum(len(sums) for _, sums in self._sums_by_table())

    def blocks(self) -> Iterator[Block]:
        """Yield the blocks that are not zeros, in ascending order."""
        for table_number, sums in self._sums_by_table():
            for index, block in self._newest_blocks(table_number, list(sums)):
                if sum_of(block) != sums[index]:
                    raise DamagedDisk(f"the block at byte {index * BLOCK_BYTES} differs from its sum")
                yield index, block

    def _sums_by_table(self) -> Iterator[tuple[int, dict[int, bytes]]]:
        """Yield the number of each L2 table, with the sums of its blocks that are not zeros, by index."""
        file = HashingReader(self._sums)
        reader = SumsReader(FileCursor(file.read))
        total = block_count(self.disk_bytes)
        try:
            for table_number, first in enumerate(range(0, total, TABLE_ENTRIES)):
                count = min(TABLE_ENTRIES, total - first)
                packed = reader.read(count)
                if len(packed) != count * SUM_BYTES:
                    raise DamagedDisk("its sums end before its disk")
                if packed != ZERO_SUM * count:
                    sums = (packed[start : start + SUM_BYTES] for start in range(0, len(packed), SUM_BYTES))
                    yield table_number, {index: found for index, found in enumerate(sums, first) if found != ZERO_SUM}
            if reader.read(1):
                raise DamagedDisk("its disk ends before its sums")
        except BadSums as error:
            raise DamagedDisk(str(error)) from error
        file.verify()

    def _newest_blocks(self, table_number: int, wanted: list[int]) -> Iterator[Block]:
        increment_range_bytes = min(RANGE_BYTES_MAX, BUFFERED_BYTES_MAX // len(self._readers))
        streams = []
        for reader in self._readers:
            table = reader.table(table_number) if wanted else ()
            if not table:
                continue
            clusters = [_with_data(reader, index, table) for index in wanted if table[index % TABLE_ENTRIES]]
            wanted = [index for index in wanted if not table[index % TABLE_ENTRIES]]
            is_full_copy = reader is self._readers[-1]
            streams.append(reader.contents(clusters, RANGE_BYTES_MAX if is_full_copy else increment_range_bytes))
        if wanted:
            raise DamagedDisk(f"no file has the block at byte {wanted[0] * BLOCK_BYTES}")
        return iter(heapq.merge(*streams))


def _with_data(reader: Qcow2Reader, index: int, table: Sequence[int]) -> Cluster:
    cluster = reader.locate(index, table[index % TABLE_ENTRIES])
    if cluster is None:
        raise DamagedDisk(f"the block at byte {index * BLOCK_BYTES} is empty, but its sum is not")
    return cluster


class SingleFile:
    def __init__(self, file: StoredFile) -> None:
        self._file_bytes = file.size_bytes
        self._file = HashingReader(file)
        self._reader = Qcow2Reader(self._file.read)
        self.disk_bytes = self._reader.disk_bytes

    def count_blocks(self) -> int:
        """Return how many blocks `blocks` yields."""
        cluster_bytes = self._reader.cluster_bytes
        total = block_count(self.disk_bytes)
        count = 0
        counted_end = 0  # small clusters share a block
        for cluster in self._clusters():
            first = max(counted_end, cluster.number * cluster_bytes // BLOCK_BYTES)
            counted_end = min(total, block_count((cluster.number + 1) * cluster_bytes))
            count += counted_end - first
        return count

    def blocks(self) -> Iterator[Block]:
        """Yield the allocated blocks in ascending order. Some may be zeros."""
        contents = self._reader.contents(self._clusters(), RANGE_BYTES_MAX)
        is_small = self._reader.cluster_bytes < BLOCK_BYTES
        for index, block in self._joined(contents) if is_small else self._split(contents):
            used_bytes = self.disk_bytes - index * BLOCK_BYTES
            if used_bytes > 0:  # what a cluster holds beyond the end must not appear in a larger disk
                yield index, block[:used_bytes].ljust(BLOCK_BYTES, b"\0")
        self._file.verify()

    def _clusters(self) -> Iterator[Cluster]:
        tables_bytes = 0
        for table_number in filter(self._reader.table_offset, range(self._reader.table_count)):
            tables_bytes += self._reader.cluster_bytes
            if tables_bytes > self._file_bytes:  # a small import that repeats a table could cost millions of requests
                raise DamagedDisk("a file names more tables than fit into it")
            yield from self._reader.clusters_in(table_number)

    def _split(self, contents: Iterable[tuple[int, bytes]]) -> Iterator[Block]:
        for number, content in contents:
            for start in range(0, len(content), BLOCK_BYTES):
                yield (number * len(content) + start) // BLOCK_BYTES, content[start : start + BLOCK_BYTES]

    def _joined(self, contents: Iterable[tuple[int, bytes]]) -> Iterator[Block]:
        clusters_per_block = BLOCK_BYTES // self._reader.cluster_bytes
        for index, parts in groupby(contents, lambda numbered: numbered[0] // clusters_per_block):
            block = bytearray(BLOCK_BYTES)
            for number, content in parts:
                start = number % clusters_per_block * len(content)
                block[start : start + len(content)] = content
            yield index, bytes(block)
