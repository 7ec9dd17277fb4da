"""The node's side of a streamed snapshot's transfers. Each is repeated through an outage of the API or the database."""

import base64
import hashlib
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from blake3 import blake3

from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.snapshots.snapshot_store import transfer_errors
from fleet.disk_stream.sums import BadSums
from fleet.model.base.units import MIB
from fleet.model.domains.driver_errors import raise_if_cancelled
from fleet.model.errors import Conflict, DatabaseUnavailable
from fleet.model.snapshots.disk_snapshot import Content
from fleet.services.disk_snapshots.pieces import HEAD_BYTES, Sent
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.snapshots import snapshot_pieces
from fleet.services.operations.snapshots.snapshot_pieces import PartUpload

# A multiple of every page size, so that two NFS clients never write the same page.
PIECE_BYTES: Final = 8 * MIB
OUTAGE_SECONDS_MAX: Final = 300.0  # the guest's scratch file grows meanwhile
REPEAT_SECONDS: Final = 1.0

T = TypeVar("T")


class PieceSender:
    """Sends one file as it grows, with the memory of one piece."""

    def __init__(self, attempt: OperationAttempt, part: str, *, is_second: bool = False) -> None:
        self.part = part
        self.size_bytes = 0
        self._attempt = attempt
        self._upload = PartUpload(Lease(attempt.leased.uuid, attempt.leased.number), part, is_second)
        self._head = bytearray()
        self._piece = bytearray()
        self._digest = blake3()

    def append(self, content: bytes) -> None:
        rest = memoryview(content)
        while rest:
            is_head = self.size_bytes < HEAD_BYTES
            buffer = self._head if is_head else self._piece
            taken = rest[: (HEAD_BYTES if is_head else PIECE_BYTES) - len(buffer)]
            buffer += taken
            self.size_bytes += len(taken)
            rest = rest[len(taken) :]
            if len(self._piece) == PIECE_BYTES:
                self._send_piece()

    def finish(self, header: bytes = b"") -> None:
        """The header replaces the file's first bytes."""
        if self._piece:
            self._send_piece()
        self._head[: len(header)] = header
        self._send(0, bytes(self._head))

    def read_back(self, report: Callable[[int], None]) -> Content:
        sent = Sent(self.size_bytes, self._digest.hexdigest())
        with transfer_errors():
            sha256 = _through_outage(self._attempt, partial(self._attempt.store.read_back, self._upload, sent, report))
        return Content(self.size_bytes, sha256)

    def _send_piece(self) -> None:
        self._send(self.size_bytes - len(self._piece), bytes(self._piece))
        self._piece.clear()

    def _send(self, offset: int, piece: bytes) -> None:
        self._digest.update(piece)
        with transfer_errors():
            _through_outage(self._attempt, partial(self._attempt.store.write_piece, self._upload, offset, piece))


class ParentSums:
    """The file of sums of a disk's parent, read in order."""

    def __init__(self, attempt: OperationAttempt, disk_name: str, expected: Content) -> None:
        self._attempt = attempt
        self._disk_name = disk_name
        self._expected = expected
        self._received_bytes = 0
        self._unread = memoryview(b"")
        self._digest = hashlib.sha256()

    def read(self, size: int, /) -> bytes:
        if not self._unread and self._received_bytes < self._expected.size_bytes:
            self._receive()
        content = bytes(self._unread[:size])
        self._unread = self._unread[size:]
        return content

    def require_intact(self) -> None:
        """Wrong sums would leave changed blocks out of the increment."""
        while self._received_bytes < self._expected.size_bytes:
            self._receive()
        if self._digest.hexdigest() != self._expected.sha256:
            raise BadSums("the parent's sums have another SHA-256")

    def _receive(self) -> None:
        attempt = self._attempt
        fetch = partial(
            attempt.control.call, snapshot_pieces.parent_sums, attempt.leased, self._disk_name, self._received_bytes
        )
        with transfer_errors():
            try:
                content = base64.b64decode(_through_outage(attempt, fetch))
            except Conflict as error:
                raise BadSums(error.detail) from error
        if not content:
            raise BadSums("the parent's sums end early")
        self._digest.update(content)
        self._received_bytes += len(content)
        self._unread = memoryview(content)


def _through_outage(attempt: OperationAttempt, transfer: Callable[[], T]) -> T:
    worker = attempt.worker
    deadline = None
    while True:
        try:
            return transfer()
        except DatabaseUnavailable:
            if deadline is None:  # a read-back may have run for hours by now
                deadline = worker.monotonic() + OUTAGE_SECONDS_MAX
            elif worker.monotonic() >= deadline:
                raise
        worker.progressed(attempt.leased.uuid)
        worker.sleep(REPEAT_SECONDS)
        raise_if_cancelled(attempt.cancelled)
