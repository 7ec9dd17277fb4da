"""A small VNC viewer (RFC 6143). It reads raw pixels, follows changes of the screen's size, types and points."""

import socket
import ssl
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from PIL import Image
from websockets.sync.client import ClientConnection, connect

from fleet.cli.console.duplex_tls import DuplexTlsSocket

SECONDS_MAX = 60
RAW = 0
DESKTOP_SIZE = -223
NO_SECURITY = 1
# X11's key symbols; that of a printable character is its code.
BACKSPACE = 0xFF08
ENTER = 0xFF0D
ESCAPE = 0xFF1B
UP = 0xFF52
DOWN = 0xFF54
SHIFT = 0xFFE1
CONTROL = 0xFFE3
ALT = 0xFFE9
DELETE = 0xFFFF
SHIFTED = '~!@#$%^&*()_+{}|:"<>?'
KEY_PAUSE_SECONDS = 0.03  # an emulated guest loses faster keys


class VncViewer:
    """`receive` returns some bytes within the given seconds, or raises TimeoutError."""

    def __init__(
        self, send: Callable[[bytes], object], receive: Callable[[float], bytes], *, is_shared: bool = True
    ) -> None:
        self._send = send
        self._receive = receive
        self._unread = bytearray()
        assert self._read(12) == b"RFB 003.008\n"
        send(b"RFB 003.008\n")
        assert NO_SECURITY in self._read(self._read(1)[0])
        send(bytes([NO_SECURITY]))
        assert self._read(4) == bytes(4)
        send(bytes([is_shared]))
        width, height, name_bytes = self._unpack(">HH16xI")
        self._read(name_bytes)
        self.last_picture = Image.new("RGB", (width, height))
        send(struct.pack(">B3xBB??HHHBBB3x", 0, 32, 24, False, True, 255, 255, 255, 16, 8, 0))
        send(struct.pack(">BxHii", 2, 2, RAW, DESKTOP_SIZE))

    @classmethod
    def over_socket(cls, connection: socket.socket, *, is_shared: bool = True) -> "VncViewer":
        return cls(connection.sendall, partial(_receive_from_socket, connection), is_shared=is_shared)

    @classmethod
    def over_websocket(cls, websocket: ClientConnection) -> "VncViewer":
        return cls(websocket.send, partial(_receive_from_websocket, websocket))

    def picture(self) -> Image.Image:
        """Return the whole screen as it is now."""
        while True:
            size = self.last_picture.size
            self.request_update(incremental=False)
            if self.read_update() and size == self.last_picture.size:
                return self.last_picture.copy()

    def await_picture(self, is_wanted: Callable[[Image.Image], object], seconds: float = SECONDS_MAX) -> Image.Image:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            picture = self.picture()
            if is_wanted(picture):
                return picture
            time.sleep(0.2)
        raise TimeoutError(f"the screen did not show the wanted picture within {seconds} s")

    def request_update(self, *, incremental: bool = True) -> None:
        self._send(struct.pack(">B?HHHH", 3, incremental, 0, 0, *self.last_picture.size))

    def read_update(self) -> int:
        """Wait for the next update, and return how many pixels it has."""
        while self._read(1) != b"\x00":  # the bell has no body, and no other message was asked for
            pass
        [rectangles] = self._unpack(">xH")
        pixels = 0
        for _ in range(rectangles):
            left, top, width, height, encoding = self._unpack(">HHHHi")
            if encoding == DESKTOP_SIZE:
                self.last_picture = Image.new("RGB", (width, height))
                continue
            assert encoding == RAW
            part = Image.frombytes("RGB", (width, height), self._read(4 * width * height), "raw", "BGRX")
            self.last_picture.paste(part, (left, top))
            pixels += width * height
        return pixels

    def press(self, *key_symbols: int) -> None:
        """Press the keys together."""
        downs = [struct.pack(">B?2xI", 4, True, symbol) for symbol in key_symbols]
        ups = [struct.pack(">B?2xI", 4, False, symbol) for symbol in reversed(key_symbols)]
        self._send(b"".join(downs + ups))

    def type(self, text: str) -> None:
        """For a guest with the US layout."""
        for character in text:
            symbol = ENTER if character == "\n" else ord(character)
            needs_shift = character.isupper() or character in SHIFTED
            self.press(*([SHIFT, symbol] if needs_shift else [symbol]))
            time.sleep(KEY_PAUSE_SECONDS)

    def point(self, x: int, y: int, buttons: int = 0) -> None:
        self._send(struct.pack(">BBHH", 5, buttons, x, y))

    def _unpack(self, layout: str) -> tuple[int, ...]:
        return struct.unpack(layout, self._read(struct.calcsize(layout)))

    def _read(self, size_bytes: int) -> bytes:
        while len(self._unread) < size_bytes:
            self._unread += self._receive(SECONDS_MAX)
        data = bytes(self._unread[:size_bytes])
        del self._unread[:size_bytes]
        return data


@contextmanager
def viewing(api_url: str, token: str, instance: str, ca_file: Path | str | None = None) -> Iterator[VncViewer]:
    """A refusal raises websockets' InvalidStatus, and the end of the session its ConnectionClosed."""
    tls = None
    if api_url.startswith("https:"):
        tls = ssl.create_default_context(cafile=ca_file)
        tls.sslsocket_class = DuplexTlsSocket
    url = f"ws{api_url.removeprefix('http')}/instances/{instance}/screen"
    headers = {"Authorization": f"Bearer {token}"}
    with connect(
        url, ssl=tls, additional_headers=headers, proxy=None, open_timeout=SECONDS_MAX, max_queue=None
    ) as line:
        yield VncViewer.over_websocket(line)


def _receive_from_socket(connection: socket.socket, seconds: float) -> bytes:
    connection.settimeout(seconds)
    data = connection.recv(1024**2)
    if not data:
        raise ConnectionResetError("the server has closed the screen")
    return data


def _receive_from_websocket(websocket: ClientConnection, seconds: float) -> bytes:
    message = websocket.recv(seconds)
    return message if isinstance(message, bytes) else b""
