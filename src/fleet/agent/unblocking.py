"""A blocked node ends the QEMU processes from before its block, and proves that. It needs no storage for this.

Such a process never recovers from the refusal. But a disk that it has not touched since would take its writes again.
"""

import threading
from collections.abc import Collection
from typing import Final

from fleet.agent.attempt import WorkerContext
from fleet.model.domain import Domain
from fleet.model.driver_errors import refused
from fleet.model.errors import FleetError
from fleet.model.lifecycle import OperationKind
from fleet.queue.questions import Message
from fleet.services.recovery import unblocking
from fleet.telemetry import get_logger

ATTEMPT_SECONDS: Final = 2.0  # an attempt that only finds its pool offline ends within this time
POLL_SECONDS: Final = 0.1

_log = get_logger(__name__)


class Unblocker:
    def __init__(self, worker: WorkerContext, stopping: "threading.Lock | None" = None) -> None:
        self._worker = worker
        self._stopping = stopping or threading.Lock()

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
