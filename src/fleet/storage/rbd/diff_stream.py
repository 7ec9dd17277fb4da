"""Blocks as the input of `rbd import-diff`. Ceph's `doc/dev/rbd-diff.rst` describes the format."""

import struct
from collections.abc import Iterable, Iterator
from typing import Final

from fleet.disk_stream.chain import Block
from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import MIB

OBJECT_BYTES: Final = 4 * MIB  # of an image; a write that stays inside an object is one request to one OSD
_WRITE: Final = struct.Struct("<cQQ")


def diff_stream(blocks: Iterable[Block]) -> Iterator[bytes]:
    """Without its last piece, `rbd` takes the stream for broken."""
    yield b"rbd diff v1\n"
    run: list[bytes] = []
    run_end = 0
    for index, content in blocks:
        offset = index * BLOCK_BYTES
        if run and (offset != run_end or offset % OBJECT_BYTES == 0):
            yield _write_record(run, run_end)
            run = []
        run.append(content)
        run_end = offset + BLOCK_BYTES
    if run:
        yield _write_record(run, run_end)
    yield b"e"


def _write_record(run: list[bytes], run_end: int) -> bytes:
    size_bytes = len(run) * BLOCK_BYTES
    return b"".join([_WRITE.pack(b"w", run_end - size_bytes, size_bytes), *run])
