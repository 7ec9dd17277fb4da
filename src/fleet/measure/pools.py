"""Measures a node's further storage pools. Each has its own thread, so one that hangs delays no sample."""

import errno
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Final

from fleet.measure.facts import FilesystemFacts, Machine
from fleet.measure.sample import part_of
from fleet.measure.this_machine import guests_occupied_mb
from fleet.model.capacity import foreign_disk_gb
from fleet.model.driver_errors import StorageOffline
from fleet.model.storage_pools import PoolSample
from fleet.model.units import GIB, MIB
from fleet.storage.directory.folders import NO_ANSWER, PoolFolders, PoolMarker
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.storage.write_probe import write_and_read_back
from fleet.telemetry import get_logger
from fleet.time_limit import TimeLimit

PROBE_SECONDS: Final = 15.0
SCAN_INTERVAL_SECONDS: Final = 60.0
SCAN_SECONDS_MAX: Final = 30.0
FIRST_ANSWER_SECONDS: Final = 3.0  # only a daemon's first sample waits

_log = get_logger(__name__)


class PoolMeter:
    def __init__(
        self,
        folders: PoolFolders,
        machine: Machine,
        share: Decimal = Decimal(1),
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._pools = [_MeasuredPool(name, folders, machine, share) for name in folders.further]
        self._monotonic = monotonic
        self._threads: dict[str, Thread] = {}
        self._probed_at = float("-inf")

    def read(self) -> dict[str, PoolSample]:
        """Return the latest results, and start the measurements that are due."""
        now = self._monotonic()
        is_first = not self._threads
        if now - self._probed_at >= PROBE_SECONDS:
            self._probed_at = now
            for pool in self._pools:
                if is_first or not self._threads[pool.name].is_alive():
                    self._threads[pool.name] = Thread(target=pool.measure, args=(now,), name="pool", daemon=True)
                    self._threads[pool.name].start()
        if is_first:
            deadline = time.monotonic() + FIRST_ANSWER_SECONDS
            for thread in self._threads.values():
                thread.join(deadline - time.monotonic())
        return {pool.name: pool.latest for pool in self._pools}


class _MeasuredPool:
    def __init__(self, name: str, folders: PoolFolders, machine: Machine, share: Decimal) -> None:
        self.name = name
        self._folders = folders
        self._folder = folders.path_of(name)
        self._machine = machine
        self._share = share
        self._write_limit = TimeLimit(ANSWER_SECONDS)
        self._scan_limit = TimeLimit(SCAN_SECONDS_MAX)
        self._scanned_at = float("-inf")
        reservation_gb = round(folders.reserved_bytes / GIB, 3)
        self._unmeasured = PoolSample(storage=folders.locations[name].storage, reservation_gb=reservation_gb)
        self.latest = replace(self._unmeasured, offline=str(folders.offline(name, NO_ANSWER)))

    def measure(self, now: float) -> None:
        try:
            marker = self._folders.valid_marker(self.name)
            self._require_writable()
        except StorageOffline as offline:
            _log.error("pool.offline", pool=self.name, reason=str(offline))
            self.latest = replace(self._unmeasured, offline=str(offline))
            return
        self.latest = replace(self.latest, offline="")  # the scan may take long
        if self.latest.total_gb is None or now - self._scanned_at >= SCAN_INTERVAL_SECONDS:
            self._scanned_at = now
            try:
                self.latest = self._scan_limit.run(partial(self._scan, marker))
            except OSError as error:
                _log.warning("pool.not_measured", pool=self.name, reason=str(error))
                self.latest = self._unmeasured

    def _require_writable(self) -> None:
        try:
            self._write_limit.run(partial(write_and_read_back, str(self._folder)))
        except TimeoutError as error:
            raise self._folders.offline(self.name, NO_ANSWER) from error
        except OSError as error:
            if error.errno not in {errno.ENOSPC, errno.EDQUOT}:  # the figures show a full pool
                raise self._folders.offline(self.name, f"cannot be written: {error.strerror or error}") from error

    def _scan(self, marker: PoolMarker) -> PoolSample:
        """The folders of all guests are own use, also those of a shared storage's other nodes: they are charged."""
        own_mb = guests_occupied_mb(str(self._folder))
        space = space_of(self._folder, marker, self._machine)
        PoolMarker.read(self._folder)  # after an unmount meanwhile, the figures would be those of another file system
        share = self._share if marker.fixed_size_gb is None else Decimal(1)
        total_gb = part_of(space.total_bytes, share) // GIB
        free_gb = part_of(space.available_bytes, share, own_mb * MIB) // GIB
        foreign_gb = foreign_disk_gb(total_gb, free_gb, own_mb // 1024)
        return replace(self._unmeasured, total_gb=total_gb, free_gb=free_gb, foreign_gb=foreign_gb)


def space_of(folder: Path, marker: PoolMarker, machine: Machine) -> FilesystemFacts:
    """Raises OSError, and may block."""
    if marker.fixed_size_gb is None:
        return machine.filesystem(str(folder))
    used_bytes = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                used_bytes += Path(parent, name).lstat().st_blocks * 512
    free_gb = max(0, marker.fixed_size_gb - used_bytes // GIB)
    return FilesystemFacts(str(folder), marker.fixed_size_gb * GIB, free_gb * GIB)
