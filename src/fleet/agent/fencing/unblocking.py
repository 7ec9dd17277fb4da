"""A blocked node ends the QEMU processes from before its block, and proves that. It needs no storage for this.

Such a process never recovers from the refusal. But a disk that it has not touched since would take its writes again.

A node that has lost a storage gives the same proof for single guests, which then restart elsewhere.
"""

import threading
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from fleet.agent.engine.attempt import WorkerContext
from fleet.model.domains.domain import Domain
from fleet.model.domains.driver_errors import refused
from fleet.model.errors import FleetError
from fleet.model.lifecycle import OperationKind
from fleet.queue.questions import Message
from fleet.services.recovery import live_node, unblocking
from fleet.telemetry import get_logger, logged_errors

ATTEMPT_SECONDS: Final = 2.0  # an attempt that only finds its pool offline ends within this time
POLL_SECONDS: Final = 0.1
PARALLEL_STOPS: Final = 4  # each can take as long as libvirt waits for a QEMU that hangs

_log = get_logger(__name__)


class Unblocker:
    def __init__(self, worker: WorkerContext, stopping: "threading.Lock | None" = None) -> None:
        self._worker = worker
        self._stopping = stopping or threading.Lock()
        self._ending: set[str] = set()  # the uuids of the guests whose stop is under way
        self._ending_lock = threading.Lock()

    def answer(self, question: Message) -> Message:
        """Raises HypervisorError without a proof. The stops can outlast the question, which is then repeated."""
        if not self._stopping.acquire(blocking=False):
            raise refused("it is still stopping them")
        try:
            return self._prove({*question["unblock"], *self._worker.lockless_pools})
        except FleetError as error:
            raise refused(error.detail) from error
        finally:
            self._stopping.release()

    def end_guests(self, uuids: Collection[str]) -> Message:
        """Name the guests that are gone. A stop that hangs withholds only the proof for its own guest."""
        worker = self._worker
        driver = worker.hypervisor_of(worker.node)
        running = [domain.uuid for domain in driver.domains() if domain.uuid in uuids and domain.state.holds_capacity]
        with self._ending_lock:
            claimed = sorted(set(running) - self._ending)
            self._ending.update(claimed)
        try:
            for start in range(0, len(claimed), PARALLEL_STOPS):
                # The earlier stops take long enough for a guest to resume, so each turn asks anew.
                turn = claimed[start : start + PARALLEL_STOPS]
                doomed = [uuid for uuid in turn if worker.control.call(live_node.may_end, worker.node, uuid)]
                with ThreadPoolExecutor(PARALLEL_STOPS) as pool:
                    list(pool.map(self._end, doomed))
        except FleetError as error:
            raise refused(error.detail) from error
        finally:
            with self._ending_lock:
                self._ending.difference_update(claimed)
        worker.fault("worker_after_hypervisor_end_guests")
        # An attempt that has lost its lease may still start its guest, so the attempts are read before the domains.
        busy = {leased.instance_uuid for leased in worker.heartbeat.held.copy()}
        alive = {domain.uuid for domain in driver.domains() if domain.state.holds_capacity}
        return {"ended": sorted(set(uuids) - busy - alive)}

    def _end(self, uuid: str) -> None:
        with logged_errors(_log, "guest.not_ended", instance_id=uuid):
            self._worker.hypervisor_of(self._worker.node).stop(uuid, force=True)
            _log.warning("guest.ended_without_storage", instance_id=uuid)

    def _prove(self, pools: set[str]) -> Message:
        worker = self._worker
        driver = worker.hypervisor_of(worker.node)
        for domain in driver.domains():
            if is_writer(domain, pools) and worker.control.call(unblocking.may_stop, worker.node, domain.uuid):
                _log.warning("guest.stopped_for_unblock", instance_id=domain.uuid)
                driver.stop(domain.uuid, force=True)
        self._await_attempts(pools)
        domains = driver.domains()
        for domain in domains:
            if is_writer(domain, pools):
                raise refused(f"guest {domain.name} still runs")
        return {"other_guests": [domain.uuid for domain in domains if domain.owned and domain.state.holds_capacity]}

    def _await_attempts(self, pools: set[str]) -> None:
        """An attempt that was frozen with its host has lost its lease, and may still start a guest or remove a disk."""
        worker = self._worker
        deadline = worker.monotonic() + ATTEMPT_SECONDS
        for leased in worker.heartbeat.held.copy():
            if pools.isdisjoint(leased.pools) and leased.kind not in {OperationKind.CLEAN, OperationKind.DELETE}:
                continue
            while leased in worker.heartbeat.held:
                if worker.monotonic() >= deadline:
                    raise refused("an operation on its disks is still under way")
                worker.sleep(POLL_SECONDS)


def is_writer(domain: Domain, pools: Collection[str]) -> bool:
    return domain.owned and domain.state.holds_capacity and any(pool in pools for pool in domain.pools)
