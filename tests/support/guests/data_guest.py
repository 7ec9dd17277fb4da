"""A halted real guest whose disk has data that compresses 2:1, and what its snapshots cost the node and the API."""

import random
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil

from fleet.disk_stream.qcow2_writer import Qcow2Writer
from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB, MIB
from tests.hypervisor.snapshot_files import BOOT_SECTOR
from tests.libvirt_node import LibvirtNode

IMAGE = "halting"
SECONDS_MAX = 3 * 3600
SAMPLE_SECONDS = 0.1
POLL_SECONDS = 0.5  # answers cost processor time too
ROOM_MB_MAX = 1024
MEMORY_MB_MAX = 200
_SIXTEEN_LETTERS = bytes(ord("a") + byte % 16 for byte in range(256))

Blocks = Iterable[tuple[int, bytes]]


def data_blocks(size_mb: int) -> Blocks:
    draw = random.Random(size_mb)
    yield 0, BOOT_SECTOR.ljust(BLOCK_BYTES, b"\0")
    for index in range(1, size_mb * MIB // BLOCK_BYTES):
        yield index, draw.randbytes(BLOCK_BYTES).translate(_SIXTEEN_LETTERS)


def changed_blocks(size_mb: int, seed: int) -> Blocks:
    """Yield new content for 1 % of the data, at random places."""
    draw = random.Random(f"change {seed}")
    count = size_mb * MIB // BLOCK_BYTES
    for index in sorted(draw.sample(range(1, count), max(1, round(count / 100)))):
        yield index, draw.randbytes(BLOCK_BYTES).translate(_SIXTEEN_LETTERS)


def write_raw(path: Path, size_bytes: int, blocks: Blocks) -> None:
    """The other blocks keep their content."""
    path.touch()
    with path.open("r+b") as file:
        file.truncate(size_bytes)
        for index, block in blocks:
            file.seek(index * BLOCK_BYTES)
            file.write(block)


def register_image(node: LibvirtNode) -> None:
    image = node.host.state / "halting.raw"
    image.write_bytes(BOOT_SECTOR.ljust(MIB, b"\0"))
    node.caller.request("POST", "/images", {"name": IMAGE, "path": str(image)})


@dataclass
class Cost:
    seconds: float = 0
    processor_seconds: float = 0  # of the API and of all the node's processes, with QEMU
    memory_mb: float = 0  # the largest growth of the node's processes together
    room_mb: float = 0  # the largest growth of the node's files, apart from a restored disk


class DataGuest:
    """It is stopped at first."""

    def __init__(self, node: LibvirtNode, name: str, disk_gb: int, blocks: Blocks) -> None:
        self._node = node
        self._path = f"/instances/{name}"
        self._size_bytes = disk_gb * GIB
        body = {"name": name, "image": IMAGE, "cpus": 1, "memory_mb": 64, "disk_gb": disk_gb}
        self.uuid = self._finish("POST", "/instances", body)["uuid"]
        self.stop()
        self.write(blocks)

    @property
    def disk(self) -> Path:
        [path] = (self._node.host.state / "instances" / self.uuid).glob("disk*.qcow2")
        return path

    def start(self) -> None:
        self._finish("POST", f"{self._path}/start")

    def stop(self) -> None:
        self._finish("POST", f"{self._path}/stop", {"force": True})

    def write(self, blocks: Blocks) -> None:
        """The guest must be stopped."""
        patch = self._node.host.state / "patch.qcow2"
        with patch.open("wb") as file:
            writer = Qcow2Writer(self._size_bytes, file.write)
            for index, block in blocks:
                writer.write_block(index, block)
            header = writer.finish()
            file.seek(0)
            file.write(header)
        # With `--target-is-zero`, what the patch lacks is left alone.
        convert = ["qemu-img", "convert", "-n", "--target-is-zero", "-t", "writeback", "-f", "qcow2", "-O", "qcow2"]
        self._node.host.run([*convert, patch, self.disk], timeout=SECONDS_MAX)
        patch.unlink()

    def snapshot(self, name: str) -> Cost:
        with self._costing() as cost:
            self._finish("POST", f"{self._path}/snapshots", {"name": name})
        return cost

    def restore(self, name: str) -> Cost:
        with self._costing() as cost:
            self._finish("POST", f"{self._path}/restore", {"snapshot": name})
        cost.room_mb = max(0, cost.room_mb - _allocated_bytes(self.disk) / MIB)
        return cost

    def stored_bytes(self, name: str) -> int:
        """Of the files in the snapshot's own folder."""
        return sum(path.stat().st_size for path in self.folder_of(name).iterdir())

    def folder_of(self, name: str) -> Path:
        return self._node.plane.state / "snapshots" / self._node.caller.request("GET", f"/snapshots/{name}")["uuid"]

    def delete(self) -> None:
        """With its snapshots."""
        for snapshot in self._node.caller.snapshots.list(instance=self.uuid):
            self._node.caller.request("DELETE", f"/snapshots/{snapshot.uuid}")
        self._finish("DELETE", self._path)

    def _finish(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Mapping[str, Any]:
        caller = self._node.caller
        accepted = caller.request(method, path, body)
        deadline = time.monotonic() + SECONDS_MAX
        pause_seconds = POLL_SECONDS / 8
        while not caller.request("GET", f"/operations/{accepted['operation_id']}")["finished_at"]:
            assert time.monotonic() < deadline, self._node.logs()
            time.sleep(pause_seconds)
            pause_seconds = min(POLL_SECONDS, 2 * pause_seconds)
        self._node.finish(accepted)
        return accepted

    @contextmanager
    def _costing(self) -> Iterator[Cost]:
        host = psutil.Process(self._node.host.process.pid)
        api = psutil.Process(self._node.plane.processes.children["sf-api"].pid)
        folders = [self._node.host.state / name for name in ("instances", "blobs")]
        cost = Cost()
        memory_bytes = _resident_bytes(host)
        room_bytes = sum(map(_allocated_bytes, folders))
        is_over = threading.Event()

        def sample() -> None:
            while not is_over.wait(SAMPLE_SECONDS):
                cost.memory_mb = max(cost.memory_mb, (_resident_bytes(host) - memory_bytes) / 1_000_000)
                cost.room_mb = max(cost.room_mb, (sum(map(_allocated_bytes, folders)) - room_bytes) / MIB)

        sampler = threading.Thread(target=sample)
        processor_seconds = _processor_seconds(host) + _processor_seconds(api)
        started = time.monotonic()
        sampler.start()
        try:
            yield cost
        finally:
            is_over.set()
            sampler.join()
        cost.seconds = time.monotonic() - started
        cost.processor_seconds = _processor_seconds(host) + _processor_seconds(api) - processor_seconds


def _processor_seconds(root: psutil.Process) -> float:
    """A process that has ended counts in its parent."""
    seconds = 0.0
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            seconds += times.user + times.system + times.children_user + times.children_system
    return seconds


def _resident_bytes(root: psutil.Process) -> int:
    total_bytes = 0
    for process in root.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            parent = process.parent()
            # Until it starts its program, a child shows its parent's memory.
            if parent and process.cmdline() != parent.cmdline():
                total_bytes += process.memory_info().rss
    return total_bytes


def _allocated_bytes(path: Path) -> int:
    with suppress(FileNotFoundError):
        return sum(map(_allocated_bytes, list(path.iterdir()))) if path.is_dir() else path.stat().st_blocks * 512
    return 0
