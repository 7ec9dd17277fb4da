"""A disk of a snapshot on its way into a pool. It is read in ranges, and needs no room of its own."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from fleet.disk_stream.chain import Block, StoredDisk
from fleet.disk_stream.stored_file import DamagedDisk, FileCursor, HashingReader, StoredFile
from fleet.disk_stream.sums import BLOCK_BYTES, ZERO_BLOCK
from fleet.model.base.units import GIB
from fleet.model.disks import Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError, raise_if_cancelled, unfit_request
from fleet.model.image import ImageFormat
from fleet.model.operations.progress import Cancelled, Progress, ProgressReport
from fleet.storage.formats.image_file import BadImage, read_facts
from fleet.storage.formats.qcow2 import with_tables

REPORT_SECONDS: Final = 0.5


class SnapshotDamaged(HypervisorError):
    """A tenant can import such a disk, so it does not count against the node."""

    def __init__(self, disk_name: str, problem: str) -> None:
        super().__init__(Fault.REFUSED, f"the snapshot is damaged: {problem}", by_request=True)
        self.disk_name = disk_name


class IncomingDisk:
    """Making it reads the tables or the sums, and refuses a disk that is no complete qcow2 or does not fit `disk`."""

    def __init__(self, stored: StoredDisk, disk: Disk, progress: Progress, cancelled: Cancelled) -> None:
        self._disk = disk
        self._progress = progress
        self._cancelled = cancelled
        self._next_report = 0.0
        self._read_bytes = 0
        self._total_blocks: int | None = None
        self._done_blocks = 0
        stored = StoredDisk([self._watched(file) for file in stored.files], stored.sums and self._watched(stored.sums))
        with self._damage_errors():
            if stored.sums is None:
                _require_self_contained(stored.files[0])
            self._reader = stored.open()
            needed_gb = -(-self._reader.disk_bytes // GIB)
            if needed_gb > disk.size_gb:
                problem = f"a disk of {disk.size_gb} GiB is too small for the snapshot, which has {needed_gb} GiB"
                raise unfit_request(problem)
            self._total_blocks = self._reader.count_blocks()
        self.needed_bytes = with_tables(self._total_blocks * BLOCK_BYTES, self._reader.disk_bytes)

    def blocks(self) -> Iterator[Block]:
        """Yield the blocks that are not zeros, in ascending order. They are proven right only at the end."""
        with self._damage_errors():
            for index, block in self._reader.blocks():
                self._done_blocks += 1
                self._report()
                if block != ZERO_BLOCK:
                    yield index, block

    def _watched(self, file: StoredFile) -> StoredFile:
        def read_range(offset: int, count: int) -> bytes:
            self._report()
            self._read_bytes += count
            return file.read_range(offset, count)

        return replace(file, read_range=read_range)

    def _report(self) -> None:
        """A read counts as an advance too: tables, and the end of a SHA-256, yield no block."""
        if time.monotonic() < self._next_report:
            return
        if self._total_blocks is None:
            self._progress(ProgressReport("measuring the snapshot", remainder=(-self._read_bytes,)))
        else:
            report = ProgressReport.of_bytes("downloading the snapshot", self._done_blocks, self._total_blocks)
            self._progress(replace(report, remainder=(*report.remainder, -self._read_bytes)))
        raise_if_cancelled(self._cancelled)
        self._next_report = time.monotonic() + REPORT_SECONDS

    @contextmanager
    def _damage_errors(self) -> Iterator[None]:
        try:
            yield
        except DamagedDisk as error:
            raise SnapshotDamaged(self._disk.name, str(error)) from error


def _require_self_contained(file: StoredFile) -> None:
    try:
        is_qcow2 = read_facts(FileCursor(file.read), "the snapshot", file.size_bytes).format is ImageFormat.QCOW2
        problem = None if is_qcow2 else "the snapshot is not a qcow2 file"
    except BadImage as error:
        problem, _, _remedy_for_images = str(error).partition(";")
    if problem is not None:
        HashingReader(file).verify()  # damage is the likelier cause
        raise unfit_request(problem)
