"""Writes a qcow2 file as a stream, with fixed memory. Its cluster is a block, and it names no backing file.

| in the file, in this order        | written                                                     |
|-----------------------------------|-------------------------------------------------------------|
| a cluster of zeros                | first; the caller overwrites its start with the header      |
| compressed clusters, packed       | as the blocks come                                          |
| an L2 table                       | after the last block of its 512 MiB of the disk             |
| a refcount block                  | after the last cluster of its 2 GiB of the file             |
| the L1 table, the refcount table  | by `finish`, before and after the last refcount blocks      |

A block that does not shrink is a compressed cluster too, a few bytes longer than the block. A plain cluster would have
to be aligned, which wastes half a cluster on average. QEMU's `docs/interop/qcow2.txt` describes the format.
"""

import struct
from collections.abc import Callable, Sequence
from typing import Final

import zstandard

from fleet.disk_stream.sums import BLOCK_BYTES, block_count, padded

CLUSTER_BITS: Final = 16
SECTOR_BYTES: Final = 512
TABLE_ENTRIES: Final = BLOCK_BYTES // 8  # in one cluster of an L2 table or the refcount table
REFCOUNTS_PER_BLOCK: Final = BLOCK_BYTES // 2
ZSTD_LEVEL: Final = 3  # as qemu-img

_HEADER: Final = struct.Struct(">4sIQIIQIIQQIIQQQQIIB7x")
_COPIED: Final = 1 << 63  # the cluster's refcount is 1
_COMPRESSED: Final = 1 << 62
_READS_AS_ZEROS: Final = 1
_SECTORS_SHIFT: Final = 62 - (CLUSTER_BITS - 8)
_HAS_COMPRESSION_TYPE: Final = 1 << 3
_ZSTD: Final = 1


class Qcow2Writer:
    """Blocks must come in ascending order. A block that does not come stays unallocated."""

    def __init__(self, size_bytes: int, append: Callable[[bytes], object]) -> None:
        self._size_bytes = size_bytes
        self._append = append
        self._compressor = zstandard.ZstdCompressor(level=ZSTD_LEVEL)
        self._file_bytes = 0
        self._next_index = 0
        self._l1_table = [0] * -(-block_count(size_bytes) // TABLE_ENTRIES)
        self._l2_table: list[int] | None = None
        self._l2_number = 0
        self._refcount_table: list[int] = []
        self._refcounts: list[int] = []  # from the first cluster that no written refcount block covers
        self._put(bytes(BLOCK_BYTES))

    def write_block(self, index: int, block: bytes | memoryview) -> None:
        table = self._table_for(index)
        packed = self._compressor.compress(padded(block))
        offset = self._put(packed)
        further_sectors = (offset + len(packed) - 1) // SECTOR_BYTES - offset // SECTOR_BYTES
        table[index % TABLE_ENTRIES] = _COMPRESSED | further_sectors << _SECTORS_SHIFT | offset

    def write_zeros(self, index: int) -> None:
        """Hide what an earlier file of a chain has in this block."""
        self._table_for(index)[index % TABLE_ENTRIES] = _READS_AS_ZEROS

    def finish(self) -> bytes:
        """Return the header, which belongs at offset 0."""
        self._end_l2_table()
        l1_offset = self._put_table(self._l1_table)
        self._write_full_refcount_blocks()

        # The last refcount blocks and their table also count themselves.
        blocks = 1
        while True:
            table_clusters = -(-(len(self._refcount_table) + blocks) // TABLE_ENTRIES)
            if len(self._refcounts) + blocks + table_clusters <= blocks * REFCOUNTS_PER_BLOCK:
                break
            blocks += 1
        self._refcounts += [1] * (blocks + table_clusters)
        self._append(_in_clusters("H", self._refcounts).ljust(blocks * BLOCK_BYTES, b"\0"))
        self._refcount_table += [self._file_bytes + number * BLOCK_BYTES for number in range(blocks)]
        self._append(_in_clusters("Q", self._refcount_table))
        refcount_table_offset = self._file_bytes + blocks * BLOCK_BYTES

        return _HEADER.pack(
            b"QFI\xfb",
            3,  # version
            0,  # offset of the backing file's name
            0,  # its length
            CLUSTER_BITS,
            self._size_bytes,
            0,  # encryption
            len(self._l1_table),
            l1_offset,
            refcount_table_offset,
            table_clusters,
            0,  # internal snapshots
            0,  # their offset
            _HAS_COMPRESSION_TYPE,  # incompatible features
            0,  # compatible features
            0,  # autoclear features
            4,  # a refcount has 2**4 bits
            _HEADER.size,
            _ZSTD,
        )

    def _table_for(self, index: int) -> list[int]:
        if index < self._next_index or index * BLOCK_BYTES >= self._size_bytes:
            raise ValueError(f"block {index} is out of order, or beyond the disk")
        self._next_index = index + 1
        if index // TABLE_ENTRIES != self._l2_number:
            self._end_l2_table()
            self._l2_number = index // TABLE_ENTRIES
        self._write_full_refcount_blocks()
        if self._l2_table is None:
            self._l2_table = [0] * TABLE_ENTRIES
        return self._l2_table

    def _end_l2_table(self) -> None:
        if self._l2_table is not None:
            self._l1_table[self._l2_number] = _COPIED | self._put_table(self._l2_table)
            self._l2_table = None

    def _write_full_refcount_blocks(self) -> None:
        while len(self._refcounts) > REFCOUNTS_PER_BLOCK:  # only the last cluster can still get references
            offset = self._put_table(self._refcounts[:REFCOUNTS_PER_BLOCK], "H")
            self._refcount_table.append(offset)
            del self._refcounts[:REFCOUNTS_PER_BLOCK]

    def _put_table(self, entries: Sequence[int], entry_format: str = "Q") -> int:
        padding = bytes(-self._file_bytes % BLOCK_BYTES)
        self._append(padding)
        self._file_bytes += len(padding)
        return self._put(_in_clusters(entry_format, entries))

    def _put(self, content: bytes) -> int:
        """Append the content, count a reference to each cluster that it touches, and return its offset."""
        offset = self._file_bytes
        self._append(content)
        self._file_bytes += len(content)
        if offset % BLOCK_BYTES:
            self._refcounts[-1] += 1
        self._refcounts += [1] * (block_count(self._file_bytes) - block_count(offset))
        return offset


def _in_clusters(entry_format: str, entries: Sequence[int]) -> bytes:
    packed = struct.pack(f">{len(entries)}{entry_format}", *entries)
    return packed + bytes(-len(packed) % BLOCK_BYTES)
