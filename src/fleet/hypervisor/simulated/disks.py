"""The content of a simulated disk: a sparse file, which exists only after the first write."""

import errno
import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from fleet.disk_stream.nbd import Extent


@dataclass(frozen=True, slots=True)
class SimulatedDisk:
    path: Path
    size_bytes: int

    def extents(self, offset: int) -> list[Extent]:
        try:
            with self.path.open("rb", buffering=0) as file:
                data_offset = file.seek(offset, os.SEEK_DATA)
                hole_offset = file.seek(data_offset, os.SEEK_HOLE)
        except OSError as error:
            if error.errno not in {errno.ENOENT, errno.ENXIO}:  # the latter: no data follows
                raise
            return [Extent(self.size_bytes - offset, is_zero=True)]
        if data_offset > offset:
            return [Extent(min(data_offset, self.size_bytes) - offset, is_zero=True)]
        return [Extent(min(hole_offset, self.size_bytes) - offset, is_zero=False)]

    def read_into(self, offset: int, buffer: memoryview) -> None:
        read_bytes = 0
        with suppress(FileNotFoundError), self.path.open("rb") as file:
            file.seek(offset)
            read_bytes = file.readinto(buffer)
        buffer[read_bytes:] = bytes(len(buffer) - read_bytes)

    def read(self, offset: int, size_bytes: int) -> bytes:
        buffer = bytearray(size_bytes)
        self.read_into(offset, memoryview(buffer))
        return bytes(buffer)

    def write(self, offset: int, content: bytes | bytearray | memoryview) -> None:
        if offset + len(content) > self.size_bytes:
            raise OSError(errno.ENOSPC, "the write ends beyond the disk")
        self.path.parent.mkdir(exist_ok=True)
        self.path.touch()
        with self.path.open("r+b") as file:
            file.seek(offset)
            file.write(content)

    def flush(self) -> None:
        """A simulated host loses nothing in a crash."""

    def copy_to(self, target: "SimulatedDisk") -> None:
        target.path.unlink(missing_ok=True)
        offset = 0
        while offset < self.size_bytes:
            [extent] = self.extents(offset)
            if not extent.is_zero:
                target.write(offset, self.read(offset, extent.size_bytes))
            offset += extent.size_bytes
