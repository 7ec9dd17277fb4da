"""A snapshot beside `qemu-img convert` and a plain HTTP upload, and the daemons' memory during snapshot and restore."""

import http.client
import random
import statistics
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import psutil

from fleet.storage.formats.qemu_img import COMPRESSED_QCOW2
from tests.benchmarks.figures import Figure
from tests.benchmarks.guests import BOOT_SECTOR
from tests.benchmarks.stage import serving
from tests.libvirt_node import WORK_SECONDS_MAX, LibvirtNode

MIB = 2**20
SIZES_MB = (200, 2048)
QUICK_SIZES_MB = (200,)
RATIO_MAX = 1.5  # for the largest size; at the smaller one, fixed costs weigh more
GROWTH_MB_MAX = 100
ROUNDS_MAX = 3
SAMPLE_SECONDS = 0.1
POLL_SECONDS = 0.5
DISK_GB = 4


class Growth:
    """The largest growth of each daemon's resident memory, in MB. A daemon's children, such as qemu-img, count."""

    def __init__(self, node: LibvirtNode) -> None:
        self._daemons = {"API": serving(node.plane), "worker": [psutil.Process(node.host.pids()["sf-worker"])]}
        self.peak_mb = dict.fromkeys(self._daemons, 0.0)

    @contextmanager
    def watching(self) -> Iterator[None]:
        before_mb = {name: _resident_mb(processes) for name, processes in self._daemons.items()}
        is_over = threading.Event()

        def sample() -> None:
            while not is_over.wait(SAMPLE_SECONDS):
                for name, processes in self._daemons.items():
                    self.peak_mb[name] = max(self.peak_mb[name], _resident_mb(processes) - before_mb[name])

        sampler = threading.Thread(target=sample)
        sampler.start()
        try:
            yield
        finally:
            is_over.set()
            sampler.join()


def snapshot_and_restore(node: LibvirtNode, size_mb: int, rounds: int) -> list[Figure]:
    name = f"data-{size_mb}"
    disk = guest_with_data(node, name, size_mb)
    instance = f"/instances/{name}"
    taking = Growth(node)
    floors = []
    snapshots = []
    for number in range(min(rounds, ROUNDS_MAX)):
        if number:
            node.caller.request("DELETE", f"/snapshots/{name}")
        floors.append(_convert_and_upload(node, disk))
        with taking.watching():
            snapshots.append(seconds_of(node, f"{instance}/snapshots", {"name": name}))
    stored_mb = node.caller.request("GET", f"/snapshots/{name}")["size_bytes"] / MIB

    seconds_of(node, f"{instance}/stop", {"force": True})
    restoring = Growth(node)
    with restoring.watching():
        restore_seconds = seconds_of(node, f"{instance}/restore", {"snapshot": name})
    node.caller.request("DELETE", f"/snapshots/{name}")
    node.finish(node.caller.request("DELETE", instance))

    floor = statistics.median(floors)
    snapshot = statistics.median(snapshots)
    data = f"{size_mb} MiB"
    figures = [
        Figure(name=f"floor: qemu-img convert and HTTP upload of {data}", value=floor, unit="s", rounds=floors),
        Figure(
            name=f"snapshot of {data}", value=snapshot, unit="s", rounds=snapshots, detail=f"{stored_mb:.0f} MiB stored"
        ),
        Figure(
            name=f"snapshot of {data}: as long as its floor",
            value=snapshot / floor,
            unit="times",
            at_most=RATIO_MAX if size_mb == max(SIZES_MB) else None,
        ),
        Figure(name=f"restore of {data}", value=restore_seconds, unit="s"),
    ]
    for operation, growth in (("snapshot", taking), ("restore", restoring)):
        for daemon, grown_mb in growth.peak_mb.items():
            title = f"{operation} of {data}: growth of the {daemon}"
            figures.append(Figure(name=title, value=grown_mb, unit="MB", at_most=GROWTH_MB_MAX))
    return figures


def guest_with_data(node: LibvirtNode, name: str, size_mb: int) -> Path:
    """Start a guest with so much data, and return its disk."""
    body = {"name": name, "image": "boot-sector", "cpus": 1, "memory_mb": 64, "disk_gb": DISK_GB}
    made = node.caller.request("POST", "/instances", body)
    node.finish(made)
    seconds_of(node, f"/instances/{name}/stop", {"force": True})
    data = node.host.state / "data.raw"
    write_data(data, size_mb)
    disk = node.host.state / "instances" / str(made["uuid"]) / "disk.qcow2"
    fill = ["qemu-img", "convert", "-n", "-t", "writeback", "-f", "raw", "-O", "qcow2"]
    node.host.run([*fill, data, disk], timeout=WORK_SECONDS_MAX)
    data.unlink()
    seconds_of(node, f"/instances/{name}/start", None)
    return disk


def write_data(data: Path, size_mb: int) -> None:
    """Write a raw disk whose data compresses to about half, as that of a system's disk does."""
    draw = random.Random(size_mb)
    sixteen_letters = bytes(ord("a") + byte % 16 for byte in range(256))
    with data.open("wb") as file:
        for _ in range(size_mb):
            file.write(draw.randbytes(MIB).translate(sixteen_letters))
        file.seek(0)
        file.write(BOOT_SECTOR)


def _convert_and_upload(node: LibvirtNode, disk: Path) -> float:
    """The guest is halted, so its disk can be read beside it."""
    copy = node.host.state / "floor.qcow2"
    started = time.monotonic()
    convert = ["qemu-img", "convert", "-U", "-f", "qcow2", *COMPRESSED_QCOW2]
    node.host.run([*convert, disk, copy], timeout=WORK_SECONDS_MAX)
    seconds = time.monotonic() - started + upload_seconds(copy)
    copy.unlink()
    return seconds


def upload_seconds(source: Path) -> float:
    """Send a file to a plain HTTP server, which writes it into the same folder."""
    uploaded = source.with_name("uploaded")

    class Receiver(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            size_bytes = int(self.headers["Content-Length"])
            with uploaded.open("wb") as file:
                for offset in range(0, size_bytes, MIB):
                    file.write(self.rfile.read(min(MIB, size_bytes - offset)))
            self.send_response_only(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        started = time.monotonic()
        client = http.client.HTTPConnection("127.0.0.1", server.server_port, timeout=WORK_SECONDS_MAX, blocksize=MIB)
        with source.open("rb") as file:
            client.request("PUT", "/", file, {"Content-Length": str(source.stat().st_size)})
        assert client.getresponse().status == 204
        seconds = time.monotonic() - started
        client.close()
    uploaded.unlink()
    return seconds


def seconds_of(node: LibvirtNode, path: str, body: Mapping[str, Any] | None) -> float:
    """Return the time from a request until its operation has ended."""
    started = time.time()
    accepted = node.caller.request("POST", path, body)
    # Poll rarely: responses cost CPU time that the copy needs.
    while not node.caller.request("GET", f"/operations/{accepted['operation_id']}")["finished_at"]:
        assert time.time() - started < WORK_SECONDS_MAX, node.logs()
        time.sleep(POLL_SECONDS)
    return datetime.fromisoformat(node.finish(accepted)["finished_at"]).timestamp() - started


def _resident_mb(processes: Sequence[psutil.Process]) -> float:
    total_bytes = 0
    for process in processes:
        total_bytes += process.memory_info().rss
        for child in process.children():
            with suppress(psutil.NoSuchProcess):  # it has just ended
                if child.name() != process.name():  # until it starts its program, it shows its parent's memory
                    total_bytes += child.memory_info().rss
    return total_bytes / 1_000_000
