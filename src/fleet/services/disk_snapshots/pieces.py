"""A file that arrives in pieces, through any control host, and is read back at its end.

An offset of an upload only ever gets the same bytes. So a piece may come twice, also late and through another host.
A sender that begins again takes a new upload. It sends the file's head last, because that describes the rest.
"""

import hashlib
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from blake3 import blake3

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import MIB
from fleet.model.errors import Conflict
from fleet.services.disk_snapshots.store import DiskSnapshotStore, store_errors
from fleet.storage.files import fresh, fresh_size

HEAD_BYTES: Final = BLOCK_BYTES
PIECE_BYTES_MAX: Final = 16 * MIB
READ_BYTES: Final = 2 * MIB
STEP_BYTES: Final = 32 * MIB  # of reading back


@dataclass(frozen=True, slots=True)
class Sent:
    size_bytes: int
    blake3: str  # of the bytes in the order of their sending: all after the head, then the head


@dataclass(frozen=True, slots=True)
class ReadBack:
    read_bytes: int
    sha256: str = ""  # only in the last step


@dataclass(frozen=True, slots=True)
class IncomingPart:
    store: DiskSnapshotStore
    uuid: str
    part: str
    upload: str

    @store_errors()
    def write(self, offset: int, piece: bytes | bytearray | memoryview) -> None:
        """The piece is durable afterwards, because its sender cannot produce it again."""
        self.store.require_space(len(piece))  # others write there too
        with os.fdopen(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o666), "wb") as file:
            file.seek(offset)
            file.write(piece)
            file.flush()
            os.fdatasync(file.fileno())
            _drop_cached(file.fileno())

    @store_errors()
    def discard(self) -> None:
        self._path.unlink(missing_ok=True)

    def read_back(self, sent: Sent) -> Iterator[ReadBack]:
        """Finish the upload in short steps. Raise Conflict unless the storage, not its cache, has what was sent."""
        with store_errors():
            path = self.store.finished_upload(self.uuid, self.part) or self._path  # the former if this is a repeat
            if not path.exists() or fresh_size(path) != sent.size_bytes:
                raise Conflict(f"the {self.part} did not arrive with its {sent.size_bytes} bytes", state="damaged")
            with path.open("rb") as file:
                _drop_cached(file.fileno())
                head = file.read(HEAD_BYTES)
                sha256 = hashlib.sha256(head)
                as_sent = blake3()
                buffer = memoryview(bytearray(READ_BYTES))
                reported_bytes = 0
                while read_bytes := file.readinto(buffer):
                    sha256.update(buffer[:read_bytes])
                    as_sent.update(buffer[:read_bytes])
                    if file.tell() - reported_bytes >= STEP_BYTES:
                        _drop_cached(file.fileno(), reported_bytes, file.tell() - reported_bytes)
                        reported_bytes = file.tell()
                        yield ReadBack(reported_bytes)
            if as_sent.update(head).hexdigest() != sent.blake3:
                raise Conflict(f"the snapshot store does not return the {self.part} as it was sent", state="damaged")
            path.rename(self.store.upload_path(self.uuid, self.part, sha256.hexdigest()))
        yield ReadBack(sent.size_bytes, sha256.hexdigest())

    @property
    def _path(self) -> Path:
        return fresh(self.store.unfinished_path(self.uuid, self.upload, self.part))


def _drop_cached(descriptor: int, offset: int = 0, size_bytes: int = 0) -> None:
    """By default of the whole file."""
    os.posix_fadvise(descriptor, offset, size_bytes, os.POSIX_FADV_DONTNEED)
