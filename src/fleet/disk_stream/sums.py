"""The sums of a disk: one zstd stream with 16 bytes of BLAKE3 for each block of the whole disk, in order.

A block of zeros has the sum `ZERO_SUM`, so a hole needs no hashing. A short last block is padded with zeros.
Several sums are passed as one `bytes`, because a large disk has millions.
"""

from collections.abc import Callable
from typing import Final, Protocol

import zstandard
from blake3 import blake3

BLOCK_BYTES: Final = 64 * 2**10
SUM_BYTES: Final = 16
ZERO_BLOCK: Final = bytes(BLOCK_BYTES)
ZERO_SUM: Final = bytes(SUM_BYTES)
WINDOW_BYTES_MAX: Final = 8 * 2**20  # of zstd; a damaged file must not choose its reader's memory


class BadSums(Exception):
    """The file of sums is damaged."""


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


def block_count(size_bytes: int) -> int:
    return -(-size_bytes // BLOCK_BYTES)


def padded(block: bytes | memoryview) -> bytes | memoryview:
    return block if len(block) == BLOCK_BYTES else bytes(block).ljust(BLOCK_BYTES, b"\0")


def sum_of(block: bytes | memoryview) -> bytes:
    if ZERO_BLOCK.startswith(block):  # a memcmp, whereas `==` compares a memoryview byte by byte
        return ZERO_SUM
    return blake3(padded(block)).digest(SUM_BYTES)


class SumsWriter:
    def __init__(self, append: Callable[[bytes], object]) -> None:
        self._append = append
        self._compressor = zstandard.ZstdCompressor(level=1, write_checksum=True).compressobj()

    def write(self, sums: bytes) -> None:
        if packed := self._compressor.compress(sums):
            self._append(packed)

    def finish(self) -> None:
        self._append(self._compressor.flush())


class SumsReader:
    """It cannot tell a shortened file from a smaller disk, so its caller compares the file's size or SHA-256."""

    def __init__(self, file: Readable) -> None:
        decompressor = zstandard.ZstdDecompressor(max_window_size=WINDOW_BYTES_MAX)
        self._stream = decompressor.stream_reader(file, closefd=False)  # type: ignore[arg-type]

    def read(self, blocks: int) -> bytes:
        """Return the sums of the next blocks. They are fewer only at the end of the disk."""
        wanted_bytes = blocks * SUM_BYTES
        sums = b""
        try:
            while len(sums) < wanted_bytes and (more := self._stream.read(wanted_bytes - len(sums))):
                sums += more
        except zstandard.ZstdError as error:
            raise BadSums(f"the sums cannot be unpacked: {error}") from error
        if len(sums) % SUM_BYTES:
            raise BadSums("the file ends inside a sum")
        return sums
