"""A file of a snapshot that is read in ranges, and the check of its SHA-256."""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

RANGE_BYTES_MAX: Final = 8 * 2**20  # of one request
GAP_BYTES_MAX: Final = 512 * 2**10  # reading so many needless bytes costs less than a further request


class DamagedDisk(Exception):
    """The stored files do not yield the disk. The text continues "the snapshot is damaged:"."""


@dataclass(frozen=True, slots=True)
class StoredFile:
    size_bytes: int
    sha256: str
    read_range: Callable[[int, int], bytes]  # takes an offset and a count inside the file; its errors pass through

    def read(self, offset: int, count: int) -> bytes:
        """Return fewer bytes only at the end of the file."""
        end = min(offset + count, self.size_bytes)
        pieces = []
        for start in range(offset, end, RANGE_BYTES_MAX):
            wanted_bytes = min(RANGE_BYTES_MAX, end - start)
            piece = self.read_range(start, wanted_bytes)
            if len(piece) != wanted_bytes:
                raise DamagedDisk(f"a file ends after {start + len(piece)} of its {self.size_bytes} bytes")
            pieces.append(piece)
        return b"".join(pieces)


class FileCursor:
    """For a parser that seeks and reads."""

    def __init__(self, read: Callable[[int, int], bytes]) -> None:
        self._read = read
        self._offset = 0

    def seek(self, offset: int, /) -> None:
        self._offset = offset

    def read(self, size: int, /) -> bytes:
        content = self._read(self._offset, size)
        self._offset += len(content)
        return content


class HashingReader:
    """Hashes what is read in the order of the file, so that `verify` needs to fetch only the rest."""

    def __init__(self, file: StoredFile) -> None:
        self._file = file
        self._digest = hashlib.sha256()
        self._hashed_bytes = 0

    def read(self, offset: int, count: int) -> bytes:
        start = offset
        if 0 < offset - self._hashed_bytes <= GAP_BYTES_MAX:
            start = self._hashed_bytes
        content = self._file.read(start, offset + count - start)
        if start <= self._hashed_bytes < start + len(content):
            self._digest.update(memoryview(content)[self._hashed_bytes - start :])
            self._hashed_bytes = start + len(content)
        return content[offset - start :]

    def verify(self) -> None:
        while self._hashed_bytes < self._file.size_bytes:
            self.read(self._hashed_bytes, RANGE_BYTES_MAX)
        if self._digest.hexdigest() != self._file.sha256:
            raise DamagedDisk(f"its SHA-256 is {self._digest.hexdigest()}, not {self._file.sha256}")
