"""The start of the RFB protocol (RFC 6143), towards a native viewer and towards the API.

| step | 3.3 | 3.7 | 3.8 |
|---|---|---|---|
| security type | the server names it | the viewer chooses from a list | as 3.7 |
| a wrong password | gets no reason | gets no reason | gets a reason |

All later messages are the same in these versions, so they pass unchanged.
"""

import re
import secrets
import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Final

from cryptography.hazmat.decrepit.ciphers.algorithms import TripleDES
from cryptography.hazmat.primitives.ciphers import Cipher, modes

from fleet.cli.outcome import CliRefusal, Unexpected

VERSION: Final = b"RFB 003.008\n"
NO_SECURITY: Final = 1
VNC_AUTHENTICATION: Final = 2
CHALLENGE_BYTES: Final = 16
SUCCEEDED: Final = struct.pack(">I", 0)
FAILED: Final = struct.pack(">I", 1)
PASSWORD_LENGTH: Final = 8  # the protocol ignores further characters
PASSWORD_ALPHABET: Final = "abcdefghijkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789"  # noqa: S105 - no secret
WRONG_PASSWORDS_MAX: Final = 5
LOGIN_SECONDS_MAX: Final = 120  # a viewer asks for the password while it is connected
LOGINS_MAX: Final = 16  # at the same time


class PasswordGate:
    """Admits one viewer for each password. Any user of this machine can reach a loopback port."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._lock = threading.Lock()
        self._password: str | None = None
        self._wrong_passwords = 0
        self._logins = threading.BoundedSemaphore(LOGINS_MAX)
        self._admitted: SimpleQueue[socket.socket | None] = SimpleQueue()  # None: too many wrong passwords
        threading.Thread(target=self._accept, daemon=True).start()

    def new_password(self) -> str:
        password = "".join(secrets.choice(PASSWORD_ALPHABET) for _ in range(PASSWORD_LENGTH))
        with self._lock:
            self._password = password
            self._wrong_passwords = 0
        return password

    def await_viewer(self) -> socket.socket:
        viewer = self._admitted.get()
        if viewer is None:
            raise CliRefusal({"detail": f"the port was closed after {WRONG_PASSWORDS_MAX} wrong passwords"})
        return viewer

    def _accept(self) -> None:
        with suppress(OSError):  # the command has closed the listener
            while self._logins.acquire():
                viewer, _ = self._listener.accept()
                threading.Thread(target=self._log_in, args=(viewer,), daemon=True).start()

    def _log_in(self, viewer: socket.socket) -> None:
        is_admitted = False
        with suppress(OSError):
            viewer.settimeout(LOGIN_SECONDS_MAX)
            is_admitted = self._authenticate(viewer)
        self._logins.release()
        if is_admitted:
            viewer.settimeout(None)
            self._admitted.put(viewer)
        else:
            viewer.close()

    def _authenticate(self, viewer: socket.socket) -> bool:
        viewer.sendall(VERSION)
        version = _read(viewer, len(VERSION))
        if not re.fullmatch(rb"RFB 003\.\d{3}\n", version):
            return False
        if version in {b"RFB 003.007\n", VERSION}:
            viewer.sendall(bytes([1, VNC_AUTHENTICATION]))
            if _read(viewer, 1) != bytes([VNC_AUTHENTICATION]):
                return False
        else:  # any other version counts as 3.3
            viewer.sendall(struct.pack(">I", VNC_AUTHENTICATION))
        challenge = secrets.token_bytes(CHALLENGE_BYTES)
        viewer.sendall(challenge)
        if self._use_password(challenge, _read(viewer, CHALLENGE_BYTES)):
            with suppress(OSError):  # the password is spent, so the command must get this viewer and see its end
                viewer.sendall(SUCCEEDED)
            return True
        reason = b"The password is wrong, or was used already."
        viewer.sendall(FAILED + struct.pack(">I", len(reason)) + reason if version == VERSION else FAILED)
        return False

    def _use_password(self, challenge: bytes, response: bytes) -> bool:
        with self._lock:
            if self._password is None:
                return False
            if secrets.compare_digest(response, response_to(challenge, self._password)):
                self._password = None
                return True
            self._wrong_passwords += 1
            if self._wrong_passwords >= WRONG_PASSWORDS_MAX:
                self._password = None
                self._admitted.put(None)
            return False


def response_to(challenge: bytes, password: str) -> bytes:
    """VNC uses DES, with the bits of each byte of the key reversed. Triple DES with three equal keys is the same."""
    key = bytes(int(f"{byte:08b}"[::-1], 2) for byte in password.encode())
    return Cipher(TripleDES(3 * key), modes.ECB()).encryptor().update(challenge)  # noqa: S305 - the protocol


def greet_server(send: Callable[[bytes], None], receive: Callable[[], bytes]) -> None:
    """Do the same steps with QEMU, which asks for no password. It then waits for the viewer's first message."""
    for expected, answer in ((VERSION, VERSION), (bytes([1, NO_SECURITY]), bytes([NO_SECURITY])), (SUCCEEDED, b"")):
        received = b""
        while len(received) < len(expected):
            received += receive()
        if received != expected:
            raise Unexpected("the guest's VNC server does not speak RFB 3.8 without a password")
        if answer:
            send(answer)


def _read(viewer: socket.socket, size_bytes: int) -> bytes:
    data = b""
    while len(data) < size_bytes:
        part = viewer.recv(size_bytes - len(data))
        if not part:
            raise ConnectionResetError("the viewer has left")
        data += part
    return data
