"""The files of snapshots in memory."""

import hashlib
import io
from collections.abc import Mapping, Sequence

from fleet.disk_stream import increment_mark
from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.qcow2_writer import Qcow2Writer
from fleet.disk_stream.stored_file import StoredFile
from fleet.disk_stream.sums import ZERO_SUM, SumsWriter, block_count, sum_of

Blocks = Mapping[int, bytes]  # those that are not zeros, by index


def stored_file(content: bytes, sha256: str | None = None) -> StoredFile:
    digest = sha256 or hashlib.sha256(content).hexdigest()
    return StoredFile(len(content), digest, lambda offset, count: content[offset : offset + count])


def qcow2_of(disk_bytes: int, blocks: Blocks, parent: Blocks | None = None) -> bytes:
    """With `parent`, it is an increment."""
    before = parent or {}
    file = io.BytesIO()
    writer = Qcow2Writer(disk_bytes, file.write)
    for index in sorted({*blocks, *before}):
        if index in blocks and blocks[index] != before.get(index):
            writer.write_block(index, blocks[index])
        elif index not in blocks and index < block_count(disk_bytes):
            writer.write_zeros(index)
    header = writer.finish()
    if parent is not None:
        header = increment_mark.marked(header)
    return header + file.getvalue()[len(header) :]


def sums_of(disk_bytes: int, blocks: Blocks) -> bytes:
    sums = [ZERO_SUM] * block_count(disk_bytes)
    for index, block in blocks.items():
        sums[index] = sum_of(block)
    file = io.BytesIO()
    writer = SumsWriter(file.write)
    writer.write(b"".join(sums))
    writer.finish()
    return file.getvalue()


def chain_files(versions: Sequence[tuple[int, Blocks]]) -> list[bytes]:
    """Each version is a disk's size and content, the oldest first. The files come newest first."""
    parents = [None, *(blocks for _, blocks in versions)]
    return [qcow2_of(*version, parent) for version, parent in zip(versions, parents, strict=False)][::-1]


def chain_of(versions: Sequence[tuple[int, Blocks]]) -> StoredDisk:
    return StoredDisk([stored_file(file) for file in chain_files(versions)], stored_file(sums_of(*versions[-1])))
