"""Sleepy instances: finding idle guests, saving them, and restoring them for an operation that needs them running.

The ledger stores a sleeping instance as stopped, with a flag. It keeps its charge, so waking it needs no admission.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from itertools import groupby
from typing import Final

from fleet.agent.boot import hardware
from fleet.agent.engine.attempt import OperationAttempt, WorkerContext
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.progress import ProgressReport
from fleet.model.power.idleness import AwakeInstance, IdleTimer
from fleet.services.operations.boot.hardware import BootSpec
from fleet.services.operations.engine import disk_waits
from fleet.services.operations.power import sleep
from fleet.telemetry import get_logger, logged_errors

POLL_SECONDS: Final = 5.0

_log = get_logger(__name__)


@dataclass(slots=True)
class IdleWatcher:
    worker: WorkerContext
    served: Callable[[], Collection[int]]  # the ids of the worker's nodes
    elapsed: Callable[[], float] = time.monotonic
    # The key has the time of the instance's last change, so any operation restarts its timer.
    _timers: dict[tuple[str, int], IdleTimer] = field(default_factory=dict)

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(POLL_SECONDS):
            with logged_errors(_log, "idleness.unknown", "idleness.broke"):
                self.poll()

    def poll(self) -> None:
        watched = self.worker.control.call(sleep.awake, list(self.served()))
        self.request_sleep(watched)

    def request_sleep(self, watched: Iterable[AwakeInstance]) -> None:
        """Request sleep for at most one guest of each node. `watched` must be fresh from the ledger."""
        ready = (instance for instance in self.observe(watched) if not instance.must_wait)
        for node, idle in groupby(ready, lambda instance: instance.node):
            with logged_errors(_log, "idleness.unknown", node=node):
                first = next(idle)
                self.worker.control.call(sleep.report_idle, first.node_id, first.uuid, first.updated_at_us)
                self.worker.remote_fault("worker_after_sleep_commit_before_wake")

    def observe(self, watched: Iterable[AwakeInstance]) -> list[AwakeInstance]:
        """Read the counters once, and return the guests that have been idle for their time."""
        earlier = self._timers
        self._timers = {}
        idle = []
        cpu_percent = float(self.worker.settings.node_idle_cpu_percent)
        for node, awake in groupby(watched, lambda instance: instance.node):
            with logged_errors(_log, "idleness.unknown", node=node):
                activity = self.worker.hypervisor_of(node).activity()
                now = self.elapsed()
                for instance in awake:
                    if instance.uuid not in activity:
                        continue
                    key = (instance.uuid, instance.updated_at_us)
                    timer = earlier.get(key) or IdleTimer(instance.idle_seconds, cpu_percent)
                    self._timers[key] = timer
                    if timer.observe(now, activity[instance.uuid]):
                        idle.append(instance)
        return idle


def run(attempt: OperationAttempt) -> WorkResult:
    result = attempt.begin(sleep.begin)
    if result is not None:
        return result
    attempt.fault("worker_before_hypervisor_sleep")
    attempt.worker.free_slot()
    try:
        # The driver is called even after a cancel, because an earlier attempt may have saved the guest.
        attempt.driver.save(attempt.instance_uuid, attempt.progress, attempt.cancelled)
    except HypervisorError as error:
        if error.transient:  # retried without limit: the next operation must know whether the guest is saved
            return attempt.retry(error.detail)
        return attempt.call(sleep.failed, error.detail)
    attempt.fault("worker_after_hypervisor_sleep")
    return attempt.settle(sleep.done, attempt.guest())


def restore_first(
    attempt: OperationAttempt, boot_spec: BootSpec | None, give_up: Callable[[str], WorkResult]
) -> WorkResult:
    """Restore a sleeping guest. The operation's next attempt finds a running instance."""
    attempt.require_sole_writer(attempt.leased.pools)
    attempt.renew_lease()
    attempt.progress(ProgressReport("restoring its memory"))
    attempt.worker.free_slot()  # reading the memory can take minutes
    try:
        hardware.start(attempt, boot_spec)
    except HypervisorError as error:
        may_wait = attempt.leased.kind is OperationKind.START and error.fault is Fault.DISK_LOCKED
        if may_wait and (waits := attempt.call(disk_waits.wait_for_lock, error.detail)):
            return waits
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return give_up(f"the sleeping guest was not restored: {error.detail}; a forced stop discards its memory")
    attempt.fault("worker_after_hypervisor_restore")
    return attempt.call(sleep.restored, attempt.guest())
