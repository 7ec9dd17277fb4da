"""A client for one export of QEMU's NBD server on a Unix socket. It has one request open at a time.

libnbd's binding is not on PyPI, and Debian builds it for one Python only. The protocol is `doc/proto.md` of the
NetworkBlockDevice project, with the fixed newstyle handshake, structured replies and the context `base:allocation`.
"""

import os
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import Final, NamedTuple, Self

REQUEST_BYTES_MAX: Final = 32 * 2**20  # of a read or write; QEMU's limit
STATUS_BYTES_MAX: Final = 2**30
WAIT_SECONDS: Final = 1

_GREETING: Final = b"NBDMAGICIHAVEOPT"
_FIXED_NEWSTYLE: Final = 1
_CONTEXT: Final = b"base:allocation"
_STATE_ZERO: Final = 1 << 1
_EXPORT_TAKES_DONT_FRAGMENT: Final = 1 << 7
_DONT_FRAGMENT: Final = 1 << 2
_REQUEST_MAGIC: Final = 0x25609513
_SIMPLE_REPLY_MAGIC: Final = 0x67446698
_STRUCTURED_REPLY_MAGIC: Final = 0x668E33EF
_LAST_CHUNK: Final = 1
_INFO_EXPORT: Final = b"\0\0"


class _Option(IntEnum):
    GO = 7
    STRUCTURED_REPLY = 8
    SET_META_CONTEXT = 10


class _OptionReply(IntEnum):
    ACK = 1
    FIRST_ERROR = 1 << 31


class _Command(IntEnum):
    READ = 0
    WRITE = 1
    DISCONNECT = 2
    FLUSH = 3
    BLOCK_STATUS = 7


class _Chunk(IntEnum):
    NONE = 0
    DATA = 1
    HOLE = 2
    BLOCK_STATUS = 5
    FIRST_ERROR = 1 << 15


class NbdError(Exception):
    """The connection is unusable afterwards. `errno` is that of a request which the server has failed."""

    def __init__(self, message: str, errno: int | None = None) -> None:
        super().__init__(message)
        self.errno = errno


class Extent(NamedTuple):
    size_bytes: int
    is_zero: bool  # False also if the server does not know


class NbdClient:
    def __init__(self, path: Path, export: str = "", waiting: Callable[[], object] = lambda: None) -> None:
        """`waiting` is called each second while the server is silent. It ends the wait by raising."""
        self._waiting = waiting
        self._socket = socket.socket(socket.AF_UNIX)
        try:
            # Unlike `settimeout`, this leaves the socket blocking, so that one system call receives a whole read.
            for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
                self._socket.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", WAIT_SECONDS, 0))
            try:
                self._socket.connect(str(path))
            except OSError as error:
                raise NbdError(f"the NBD server cannot be reached: {error.strerror or error}") from error
            self.size_bytes, export_flags = self._negotiate(export.encode())
        except BaseException:
            self._socket.close()
            raise
        # Otherwise QEMU looks for holes in each read, which is slow in an RBD pool.
        self._read_flags = _DONT_FRAGMENT if export_flags & _EXPORT_TAKES_DONT_FRAGMENT else 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        with suppress(OSError):
            self._socket.send(_request(_Command.DISCONNECT, 0, 0), socket.MSG_DONTWAIT)
        self._socket.close()

    def read_into(self, offset: int, buffer: memoryview) -> None:
        self._send(_request(_Command.READ, offset, len(buffer), self._read_flags))
        received_bytes = 0
        for kind, payload_bytes in self._chunks():
            if kind not in {_Chunk.DATA, _Chunk.HOLE}:
                raise NbdError(f"the NBD server answered a read with a chunk of type {kind}")
            start = self._receive_fields(">Q")[0] - offset
            size_bytes = payload_bytes - 8 if kind == _Chunk.DATA else self._receive_fields(">I")[0]
            if start < 0 or start + size_bytes > len(buffer):
                raise NbdError("the NBD server sent data from outside the read")
            if kind == _Chunk.DATA:
                self._receive_into(buffer[start : start + size_bytes])
            else:
                buffer[start : start + size_bytes] = bytes(size_bytes)
            received_bytes += size_bytes
        if received_bytes != len(buffer):
            raise NbdError(f"the NBD server sent {received_bytes} of {len(buffer)} bytes")

    def extents(self, offset: int) -> list[Extent]:
        """Return the next extents from this offset on: at least one, and as many as the server chooses."""
        self._send(_request(_Command.BLOCK_STATUS, offset, min(STATUS_BYTES_MAX, self.size_bytes - offset)))
        extents = []
        for kind, payload_bytes in self._chunks():
            if kind != _Chunk.BLOCK_STATUS or payload_bytes % 8 != 4:
                raise NbdError(f"the NBD server answered a request for extents with a chunk of type {kind}")
            descriptors = self._receive(payload_bytes)[4:]  # after the id of the only context
            for size_bytes, state in struct.iter_unpack(">II", descriptors):
                extents.append(Extent(size_bytes, bool(state & _STATE_ZERO)))
        if not extents or not all(extent.size_bytes for extent in extents):
            raise NbdError("the NBD server sent no extent, or an empty extent")
        return extents

    def write(self, offset: int, content: bytes | bytearray | memoryview) -> None:
        self._send(_request(_Command.WRITE, offset, len(content)))
        self._send(content)
        self._receive_success()

    def flush(self) -> None:
        self._send(_request(_Command.FLUSH, 0, 0))
        self._receive_success()

    def _negotiate(self, export: bytes) -> tuple[int, int]:
        """Return the export's size and flags."""
        greeting = self._receive(len(_GREETING))
        (server_flags,) = self._receive_fields(">H")
        if greeting != _GREETING or not server_flags & _FIXED_NEWSTYLE:
            raise NbdError("the server does not speak NBD with the fixed newstyle handshake")
        self._send(struct.pack(">I", _FIXED_NEWSTYLE))
        self._set_option(_Option.STRUCTURED_REPLY, b"")
        self._set_option(_Option.SET_META_CONTEXT, _counted(export) + struct.pack(">I", 1) + _counted(_CONTEXT))
        for reply in self._set_option(_Option.GO, _counted(export) + struct.pack(">H", 0)):
            if reply.startswith(_INFO_EXPORT):
                size_bytes, flags = struct.unpack(">2xQH", reply)
                return size_bytes, flags
        raise NbdError("the NBD server did not describe its export")

    def _set_option(self, option: _Option, value: bytes) -> list[bytearray]:
        self._send(b"IHAVEOPT" + struct.pack(">I", option) + _counted(value))
        replies: list[bytearray] = []
        while True:
            kind, payload_bytes = self._receive_fields(">12xII")
            payload = self._receive(payload_bytes)
            if kind == _OptionReply.ACK:
                return replies
            if kind >= _OptionReply.FIRST_ERROR:
                raise NbdError(f"the NBD server refused {option.name}: {payload.decode(errors='replace')}")
            replies.append(payload)

    def _chunks(self) -> Iterator[tuple[int, int]]:
        """Yield the type and the size of each payload of a reply. The caller receives the payload."""
        while True:
            (magic,) = self._receive_fields(">I")
            if magic == _SIMPLE_REPLY_MAGIC:
                (errno,) = self._receive_fields(">I8x")
                if errno:
                    raise _failure(errno)
                return
            if magic != _STRUCTURED_REPLY_MAGIC:
                raise NbdError("the NBD server sent something other than a reply")
            flags, kind, payload_bytes = self._receive_fields(">HH8xI")
            if kind >= _Chunk.FIRST_ERROR:
                raise _failure(int.from_bytes(self._receive(payload_bytes)[:4]))
            if kind != _Chunk.NONE:
                yield kind, payload_bytes
            if flags & _LAST_CHUNK:
                return

    def _receive_success(self) -> None:
        for kind, _ in self._chunks():
            raise NbdError(f"the NBD server answered a write with a chunk of type {kind}")

    def _receive_fields(self, layout: str) -> tuple[int, ...]:
        return struct.unpack(layout, self._receive(struct.calcsize(layout)))

    def _receive(self, size_bytes: int) -> bytearray:
        if size_bytes > REQUEST_BYTES_MAX:
            raise NbdError(f"the NBD server announced a reply of {size_bytes} bytes")
        buffer = bytearray(size_bytes)
        self._receive_into(memoryview(buffer))
        return buffer

    def _receive_into(self, buffer: memoryview) -> None:
        self._transfer(buffer, lambda rest: self._socket.recv_into(rest, len(rest), socket.MSG_WAITALL))

    def _send(self, content: bytes | bytearray | memoryview) -> None:
        self._transfer(memoryview(content), self._socket.send)

    def _transfer(self, rest: memoryview, move: Callable[[memoryview], int]) -> None:
        while rest:
            try:
                moved_bytes = move(rest)
            except BlockingIOError:
                self._waiting()
                continue
            except OSError as error:
                raise NbdError(f"the connection to the NBD server broke: {error.strerror}") from error
            if not moved_bytes:
                raise NbdError("the NBD server closed the connection")
            rest = rest[moved_bytes:]


def _request(command: _Command, offset: int, size_bytes: int, flags: int = 0) -> bytes:
    return struct.pack(">IHHQQI", _REQUEST_MAGIC, flags, command, 0, offset, size_bytes)


def _counted(value: bytes) -> bytes:
    return struct.pack(">I", len(value)) + value


def _failure(errno: int) -> NbdError:
    """The protocol's error numbers are those of Linux."""
    return NbdError(f"the NBD server reports: {os.strerror(errno)}", errno)
