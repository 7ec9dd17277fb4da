"""`sf-tpm`, the root service through which the worker reaches `TpmFolder`. It needs only the standard library.

A connection carries one request and its answer. Each is a line, and then as many bytes as its last word says.

| request                | answer                                    |
|------------------------|-------------------------------------------|
| `check - 0`            | `0 0`: the folder is there                |
| `version UUID 0`       | `0 SIZE`, the version; `0 0`: it has none |
| `read UUID 0`          | `0 SIZE`, the state; `0 0`: there is none |
| `write UUID SIZE`      | `0 0`                                     |
| `read-note UUID 0`     | `0 SIZE`, the note                        |
| `write-note UUID SIZE` | `0 0`                                     |
| `remove UUID 0`        | `0 0`                                     |
| any that has failed    | `ERRNO SIZE`, the reason                  |
"""

import argparse
import errno
import io
import os
import pwd
import socket
import struct
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from fleet.hypervisor.libvirt.boot.tpm_folder import TpmFolder, require_size, require_uuid

SOCKET: Final = Path("/run/sf-tpm.sock")
SYSTEM_FOLDER: Final = Path("/var/lib/libvirt/swtpm")
WAIT_SECONDS: Final = 15.0

_THREADS: Final = 8
_LINE_BYTES_MAX: Final = 80
_LISTENER: Final = 3  # the first file descriptor that systemd passes
_CREDENTIALS: Final = struct.Struct("iII")  # pid, uid, gid


@dataclass(frozen=True, slots=True)
class TpmHelper:
    """The worker's end, with the methods of `TpmFolder`."""

    path: Path = SOCKET

    def check(self) -> None:
        self._ask("check -")

    def version(self, uuid: str) -> str | None:
        require_uuid(uuid)
        return self._ask(f"version {uuid}").decode() or None

    def read(self, uuid: str) -> bytes | None:
        require_uuid(uuid)
        return self._ask(f"read {uuid}") or None

    def write(self, uuid: str, content: bytes) -> None:
        require_uuid(uuid)
        require_size(len(content))
        self._ask(f"write {uuid}", content)

    def read_note(self, uuid: str) -> bytes:
        require_uuid(uuid)
        return self._ask(f"read-note {uuid}")

    def write_note(self, uuid: str, content: bytes) -> None:
        require_uuid(uuid)
        self._ask(f"write-note {uuid}", content)

    def remove(self, uuid: str) -> None:
        require_uuid(uuid)
        self._ask(f"remove {uuid}")

    def _ask(self, request: str, content: bytes = b"") -> bytes:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as reader:
            connection.settimeout(WAIT_SECONDS)
            connection.connect(str(self.path))
            with suppress(ConnectionError):  # a stranger's refusal comes before its request
                _send(connection, request, content)
            status, answer = _receive(reader)
        if status != "0":
            raise OSError(int(status), answer.decode())
        return answer


def serve(listener: socket.socket, folder: TpmFolder, worker_uid: int) -> NoReturn:
    with ThreadPoolExecutor(_THREADS) as threads:
        while True:
            connection, _ = listener.accept()
            threads.submit(_answer, connection, folder, worker_uid)


def _answer(connection: socket.socket, folder: TpmFolder, worker_uid: int) -> None:
    with connection, connection.makefile("rb") as reader:
        connection.settimeout(WAIT_SECONDS)
        try:
            _require_peer(connection, worker_uid)
            request, content = _receive(reader)
            _send(connection, "0", _carry_out(folder, request, content))
        except OSError as error:
            reason = error.strerror or str(error)
            _log(f"a request failed: {reason}")
            with suppress(OSError):
                _send(connection, str(error.errno or errno.ETIMEDOUT), reason.encode())


def _require_peer(connection: socket.socket, worker_uid: int) -> None:
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    _, uid, _ = _CREDENTIALS.unpack(credentials)
    if uid not in {worker_uid, 0}:
        raise OSError(errno.EACCES, f"sf-tpm serves only the worker's user, and not user {uid}")


def _carry_out(folder: TpmFolder, request: str, content: bytes) -> bytes:
    if not folder.path.is_dir():
        raise OSError(errno.ENOENT, f"{folder.path} is missing; restart sf-tpm, which makes it")
    match request.split(" "):
        case ["check", "-"]:
            pass
        case ["version", uuid]:
            return (folder.version(uuid) or "").encode()
        case ["read", uuid]:
            return folder.read(uuid) or b""
        case ["write", uuid]:
            folder.write(uuid, content)
            _log(f"wrote the state of {uuid}")
        case ["read-note", uuid]:
            return folder.read_note(uuid)
        case ["write-note", uuid]:
            folder.write_note(uuid, content)
        case ["remove", uuid]:
            folder.remove(uuid)
        case _:
            raise OSError(errno.EINVAL, "the request is unknown")
    return b""


def _send(connection: socket.socket, words: str, content: bytes) -> None:
    connection.sendall(f"{words} {len(content)}\n".encode() + content)


def _receive(reader: io.BufferedReader) -> tuple[str, bytes]:
    line = reader.readline(_LINE_BYTES_MAX)
    if not line:
        raise OSError(errno.ECONNRESET, "the connection has ended")
    words, _, size = line.removesuffix(b"\n").rpartition(b" ")
    if not line.endswith(b"\n") or not line.isascii() or not size.isdigit():
        raise OSError(errno.EPROTO, "the message is malformed")
    require_size(int(size))
    content = reader.read(int(size))
    if len(content) < int(size):
        raise OSError(errno.ECONNRESET, "the message is cut off")
    return words.decode(), content


def _log(line: str) -> None:
    sys.stderr.write(f"{line}\n")


def main() -> NoReturn:
    parser = argparse.ArgumentParser(prog="sf-tpm", description="Serves the socket that systemd passes.")
    parser.add_argument("user", help="the worker's user")
    parser.add_argument("--folder", type=Path, default=SYSTEM_FOLDER)
    arguments = parser.parse_args()
    os.umask(0o066)  # swtpm's user must pass through the folders
    serve(socket.socket(fileno=_LISTENER), TpmFolder(arguments.folder), pwd.getpwnam(arguments.user).pw_uid)


if __name__ == "__main__":
    main()
