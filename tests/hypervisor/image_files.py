"""Small fake images, and a file server with injectable faults."""

from __future__ import annotations

import hashlib
import struct
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

CLUSTER = 65_536


def qcow2(
    disk_bytes: int = 3 * 1024**3, *, backing: int = 0, encryption: int = 0, features: int = 0, extension: int = 0
) -> bytes:
    """An image of five clusters: header, table and block of reference counters, first level table, data."""
    header = struct.pack(
        ">4sIQIIQIIQQIIQ",
        *(b"QFI\xfb", 3, backing, 0, 16, disk_bytes, encryption, 1, 3 * CLUSTER, CLUSTER, 1, 0, 0),
    )
    header += struct.pack(">QQQII", features, 0, 0, 4, 104)
    if extension:
        header += struct.pack(">II8s", extension, 8, b"data.raw")
    clusters = [header, struct.pack(">Q", 2 * CLUSTER), struct.pack(">5H", 1, 1, 1, 1, 1), bytes(8), b"data"]
    return b"".join(cluster.ljust(CLUSTER, b"\0") for cluster in clusters)


def raw(sectors: int = 4096) -> bytes:
    return (b"\xeb\x3c\x90" + bytes(507) + b"\x55\xaa").ljust(sectors * 512, b"\0")


def bzimage(length: int = 4096) -> bytes:
    head = bytearray(length)
    head[0x1F1] = 1
    head[0x1F4:0x1F8] = ((length - 1024) // 16).to_bytes(4, "little")
    head[0x1FE:0x206] = b"\x55\xaa\xeb\x66HdrS"
    return bytes(head)


def arm64_kernel() -> bytes:
    return bytes(0x38) + b"ARM\x64" + bytes(4096)


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


@dataclass
class Files:
    """A server's files and faults: `cut_after` truncates responses (bytes), and `status` replaces them."""

    content: Mapping[str, bytes]
    cut_after: int | None = None
    ranges: bool = True
    length: bool = True
    status: int = 200
    token: str = ""
    gate: threading.Event | None = None
    url: str = ""
    redirects: Mapping[str, str] = field(default_factory=dict)
    cut_ranges_after: int | None = None
    requests: list[tuple[str, str, str]] = field(default_factory=list)


@contextmanager
def serving(content: Mapping[str, bytes]) -> Iterator[Files]:
    files = Files(content)

    class Handler(BaseHTTPRequestHandler):
        def log_message(self, *_: object) -> None:
            pass

        def do_GET(self) -> None:
            wanted, sent = self.headers.get("Range", ""), self.headers.get("Authorization", "")
            files.requests.append((self.path, wanted, sent))
            name = self.path.strip("/").partition("?")[0]
            if name in files.redirects:
                self.send_response(302)
                self.send_header("Location", files.redirects[name])
                self.send_header("Content-Length", str(2**40))  # a client that reads the body fails
                self.end_headers()
                return
            body, status = files.content.get(name), files.status
            if body is None or status != 200 or (files.token and sent != f"Bearer {files.token}"):
                self.send_error(404 if body is None else status if status != 200 else 401)
                return
            start = int(wanted.removeprefix("bytes=").split("-")[0]) if wanted and files.ranges else 0
            if start and start >= len(body):
                self.send_error(416)
                return
            self.send_response(206 if start or (wanted and files.ranges) else 200)
            if files.length:
                self.send_header("Content-Length", str(len(body) - start))
            if wanted and files.ranges:
                self.send_header("Content-Range", f"bytes {start}-{len(body) - 1}/{len(body)}")
            self.end_headers()
            end = len(body) if files.cut_after is None else start + files.cut_after
            if start and files.cut_ranges_after is not None:
                end = start + files.cut_ranges_after
            half = start + (end - start) // 2
            self.wfile.write(body[start:half])
            self.wfile.flush()
            if files.gate is not None:
                files.gate.wait(60)
            self.wfile.write(body[half:end])

    class Server(ThreadingHTTPServer):
        def handle_error(self, *_: object) -> None:
            """Ignore clients that disconnect early."""

    server = Server(("127.0.0.1", 0), Handler)
    files.url = f"http://127.0.0.1:{server.server_address[1]}"
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
    thread.start()
    try:
        yield files
    finally:
        server.shutdown()
        thread.join(10)
        server.server_close()


def partitioned(*, boot_code: bytes) -> bytes:
    """A disk of 2 MiB with the protective MBR of a GPT."""
    partition = b"\0\0\2\0\xee\xff\xff\xff" + (1).to_bytes(4, "little") + (4095).to_bytes(4, "little")
    sector = (boot_code.ljust(446, b"\0") + partition).ljust(510, b"\0") + b"\x55\xaa"
    return sector.ljust(4096 * 512, b"x")
