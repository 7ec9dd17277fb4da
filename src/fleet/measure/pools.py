"""Measures a node's further storage pools. Each has its own thread, so one that hangs delays no sample."""

import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from dataclasses import replace
from decimal import Decimal
from threading import Thread
from typing import Final

from fleet.measure.sample import part_of
from fleet.model.base.units import GIB, MIB
from fleet.model.capacity.capacity import foreign_disk_gb
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.pool import NO_ANSWER, Pool
from fleet.storage.pools import Pools
from fleet.telemetry import get_logger
from fleet.time_limit import in_thread

PROBE_SECONDS: Final = 15.0
SCAN_INTERVAL_SECONDS: Final = 60.0
SCAN_SECONDS_MAX: Final = 30.0  # then the probes go on, and a later probe collects the scan's result

_log = get_logger(__name__)


class PoolMeter:
    def __init__(
        self,
        pools: Pools,
        share: Decimal = Decimal(1),
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._pools = [_MeasuredPool(pools[name], pools.reserved_bytes, share) for name in pools.further]
        self._first_probe_seconds = max((pools[name].first_probe_seconds for name in pools.further), default=0)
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
            deadline = time.monotonic() + self._first_probe_seconds
            for thread in self._threads.values():
                thread.join(deadline - time.monotonic())
        return {pool.name: pool.latest for pool in self._pools}


class _MeasuredPool:
    def __init__(self, pool: Pool, reserved_bytes: int, share: Decimal) -> None:
        self.name = pool.name
        self._pool = pool
        self._share = share
        self._running_scan: Future[PoolSample] | None = None
        self._scan_spans_outage = False  # it may then have measured the folder beneath a lost mount
        self._scanned_at = float("-inf")
        reservation_gb = round(reserved_bytes / GIB, 3)
        self._unmeasured = PoolSample(storage=pool.storage, reservation_gb=reservation_gb)
        self.latest = replace(self._unmeasured, offline=str(pool.offline(NO_ANSWER)))

    def measure(self, now: float) -> None:
        before = self.latest
        self._unmeasured = replace(self._pool.probe(), storage=before.storage, reservation_gb=before.reservation_gb)
        if self._unmeasured.offline:
            _log.error("pool.offline", pool=self.name, reason=self._unmeasured.offline)
            self._scan_spans_outage = True
            self.latest = self._unmeasured
            return
        self._publish_scan(before)  # the scan may take long
        if self._scan_spans_outage and (self._running_scan is None or self._running_scan.done()):
            self._running_scan = None
            self._scan_spans_outage = False
        is_outdated = before.total_gb is None or before.is_full != self.latest.is_full
        if self._running_scan is None and (is_outdated or now - self._scanned_at >= SCAN_INTERVAL_SECONDS):
            self._running_scan = in_thread("pool-scan", self._scan)
            wait([self._running_scan], SCAN_SECONDS_MAX)
        if self._running_scan is not None:
            self._scanned_at = now
            self._collect(self._running_scan)

    def _collect(self, scan: Future[PoolSample]) -> None:
        if self._scan_spans_outage or not scan.done():
            _log.warning("pool.not_measured", pool=self.name, reason=f"no answer within {SCAN_SECONDS_MAX:g} s")
            self.latest = self._unmeasured
            return
        self._running_scan = None
        try:
            self._publish_scan(scan.result())
        except OSError as error:
            _log.warning("pool.not_measured", pool=self.name, reason=str(error))
            self.latest = self._unmeasured

    def _publish_scan(self, scanned: PoolSample) -> None:
        self.latest = replace(
            self._unmeasured,
            total_gb=scanned.total_gb,
            free_gb=scanned.free_gb,
            foreign_gb=scanned.foreign_gb,
            has_undeletable=scanned.has_undeletable,
        )

    def _scan(self) -> PoolSample:
        """The disks of all guests are own use, also those of a shared storage's other nodes: they are charged."""
        own_mb = self._pool.guests_mb()
        space = self._pool.space()
        share = Decimal(1) if space.is_declared else self._share
        total_gb = part_of(space.total_bytes, share) // GIB
        free_gb = part_of(space.free_bytes, share, own_mb * MIB) // GIB
        foreign_gb = foreign_disk_gb(total_gb, free_gb, own_mb // 1024)
        return PoolSample(
            total_gb=total_gb, free_gb=free_gb, foreign_gb=foreign_gb, has_undeletable=self._pool.has_undeletable()
        )
