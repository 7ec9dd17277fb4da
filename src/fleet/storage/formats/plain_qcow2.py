"""Writes an uncompressed qcow2 file from a stream of blocks, with fixed memory. Its cluster is a block.

The file has no unused cluster: the header, the data of each L2 table followed by that table, the L1 table, the
refcount blocks and their table. So each refcount is 1.
"""

import struct
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import BinaryIO, Final

from fleet.disk_stream.chain import Block
from fleet.disk_stream.qcow2_writer import REFCOUNTS_PER_BLOCK, TABLE_ENTRIES
from fleet.disk_stream.sums import BLOCK_BYTES, block_count
from fleet.storage.formats.qcow2 import QCOW2_HEADER, Qcow2Header

_COPIED: Final = 1 << 63  # the cluster's refcount is 1


def write_plain_qcow2(file: BinaryIO, disk_bytes: int, blocks: Iterable[Block]) -> None:
    """`file` is empty, and the blocks come in ascending order."""
    file.write(bytes(BLOCK_BYTES))
    l1_table = [0] * -(-block_count(disk_bytes) // TABLE_ENTRIES)
    for table_number, blocks_of_table in groupby(blocks, lambda block: block[0] // TABLE_ENTRIES):
        l2_table = [0] * TABLE_ENTRIES
        offset = file.tell()
        for index, content in blocks_of_table:
            file.write(content)
            l2_table[index % TABLE_ENTRIES] = _COPIED | offset
            offset += BLOCK_BYTES
        l1_table[table_number] = _COPIED | _append_table(file, l2_table)
    l1_offset = _append_table(file, l1_table)

    refcounts_offset = _append_refcounts(file)
    header = Qcow2Header(
        disk_bytes=disk_bytes,
        l1_entries=len(l1_table),
        l1_offset=l1_offset,
        refcounts_offset=refcounts_offset,
        refcount_clusters=(file.tell() - refcounts_offset) // BLOCK_BYTES,
    )
    file.seek(0)
    file.write(QCOW2_HEADER.pack(*header))


def _append_refcounts(file: BinaryIO) -> int:
    """Return the offset of their table. The refcount blocks and that table also count themselves."""
    start = file.tell()
    block_total = 0
    clusters = start // BLOCK_BYTES
    while clusters > block_total * REFCOUNTS_PER_BLOCK:
        block_total += 1
        clusters = start // BLOCK_BYTES + block_total + block_count(block_total * 8)
    for first in range(0, clusters, REFCOUNTS_PER_BLOCK):
        ones = struct.pack(">H", 1) * min(REFCOUNTS_PER_BLOCK, clusters - first)
        file.write(ones.ljust(BLOCK_BYTES, b"\0"))
    return _append_table(file, range(start, file.tell(), BLOCK_BYTES))


def _append_table(file: BinaryIO, entries: Sequence[int]) -> int:
    offset = file.tell()
    packed = struct.pack(f">{len(entries)}Q", *entries)
    file.write(packed + bytes(-len(packed) % BLOCK_BYTES))
    return offset
