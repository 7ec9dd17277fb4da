"""The worker's loop: it takes wake-ups and runs several operations at once, in threads (docs/adr/0005).

It takes every wake-up at once, even if no slot is free, because an urgent one may be at the end of Redis's list.
`slots.py` decides which operation starts next.
"""

import threading
import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import islice
from typing import Final

from fleet.backoff import Backoff
from fleet.model.errors import FleetError, QueueUnavailable
from fleet.model.operations.operation import OperationGroup
from fleet.queue.jobs import NOTICE, Inbox
from fleet.queue.slots import UNKNOWN, Delivery, Phase, Slots
from fleet.telemetry import get_logger, logged_errors

TAKE_SECONDS: Final = 1
PAUSE_SECONDS_MIN: Final = 0.2
PAUSE_SECONDS_MAX: Final = 5.0
STOP_SECONDS_MAX: Final = 20.0
CHECK_SECONDS: Final = 0.1  # between two looks for a stuck operation
SORT_BATCH: Final = 250
SORT_PAUSE_SECONDS: Final = 0.1  # a short backlog ends meanwhile, and a longer one gathers for one call
UNSORTED_MAX: Final = 10_000  # the sweeper repeats what is dropped

_log = get_logger(__name__)


class WorkerStuck(FleetError):
    """An operation hangs. Threads cannot be killed, so the process must restart."""

    code = "worker_stuck"


@dataclass
class Worker:
    inbox: Inbox
    handle: Callable[[str], object]
    node_ids: Callable[[], Collection[int]]  # called before each wait, so it must be fast
    stop: threading.Event
    alive: Callable[[], None] = lambda: None
    slots: int = 4
    stuck_seconds: float = 900.0
    restart_helps: Callable[[], bool] = lambda: True  # asked when an operation is stuck; False: it gets more time
    groups_of: Callable[[list[str]], Mapping[str, OperationGroup]] = lambda _uuids: {}  # asked only when it is busy
    stalled: Callable[[], Collection[str]] = tuple  # the operations that hang with their storage; must be fast
    noticed: Callable[[], None] = lambda: None  # must be fast; a notice waits for no slot
    ended: Callable[[], None] = lambda: None  # called after each wake-up that had a slot

    def __post_init__(self) -> None:
        self._changed = threading.Condition()  # guards the next three
        self._slots = Slots(self.slots)
        self._unsorted: dict[str, Delivery] = {}  # their groups are not known yet
        self._queued: set[str] = set()  # the uuids in the groups' backlogs, which each sweep delivers again
        self._has_unsorted = threading.Event()
        self._this_thread = threading.local()  # has `delivery` while it runs an operation
        self._pool = ThreadPoolExecutor(self._slots.threads_max, thread_name_prefix="operation")

    @property
    def busy(self) -> int:
        with self._changed:
            return len(self._slots.begun())

    def progressed(self, uuid: str) -> None:
        with self._changed:
            for delivery in self._slots.begun():
                if delivery.uuid == uuid:
                    delivery.progressed_at = time.monotonic()

    def free_slot(self) -> None:
        """Let the calling thread's operation continue without a slot."""
        if delivery := getattr(self._this_thread, "delivery", None):
            with self._changed:
                delivery.phase = Phase.WAITING
                self._grant_slots()

    def take_slot(self, seconds: float) -> bool:
        """Wait until the calling thread's operation has a slot again. False: not yet."""
        delivery: Delivery | None = getattr(self._this_thread, "delivery", None)
        if delivery is None:
            return True
        with self._changed:
            delivery.progressed_at = time.monotonic()
            if delivery.phase is Phase.WAITING:
                delivery.phase = Phase.RESUMING
                self._grant_slots()
            return self._changed.wait_for(lambda: delivery.phase is Phase.WORKING, seconds)

    def run(self) -> None:
        """Work until `stop` is set, then wait a limited time for running operations."""
        threading.Thread(target=self._sort, name="backlog", daemon=True).start()
        backoff = Backoff(PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX)
        checked_at = time.monotonic()
        while not self.stop.is_set():
            self.alive()
            if time.monotonic() - checked_at >= CHECK_SECONDS:
                checked_at = time.monotonic()
                self._mark_stalled()
                self._require_progress()
            node_ids = self.node_ids()
            self.inbox.serve(node_ids)
            try:
                if not node_ids:
                    self.stop.wait(TAKE_SECONDS)
                elif uuid := self.inbox.take(TAKE_SECONDS):
                    self._accept(uuid)
                backoff.succeeded()
            except QueueUnavailable as error:
                pause = backoff.failed()
                _log.warning("queue.lost", reason=error.detail, pause_seconds=round(pause, 1))
                self.stop.wait(pause)
        self.inbox.close()
        self.alive()
        with self._changed:
            self._pool.shutdown(wait=False)
            if not self._changed.wait_for(lambda: not self._slots.begun(), STOP_SECONDS_MAX):
                _log.warning("worker.left_operations", operations=len(self._slots.begun()))

    def burst(self) -> int:
        """Run the queued operations one by one, and return their number."""
        self.inbox.serve(self.node_ids())
        done = 0
        while not self.stop.is_set() and (uuid := self.inbox.take(TAKE_SECONDS)):
            if uuid != NOTICE:
                self.handle(uuid)
                done += 1
        return done

    def _mark_stalled(self) -> None:
        stalled = self.stalled()
        with self._changed:
            for delivery in self._slots.begun():
                delivery.is_stalled = delivery.uuid in stalled
                if delivery.is_stalled:  # a restart would not help
                    delivery.progressed_at = time.monotonic()
            self._grant_slots()

    def _require_progress(self) -> None:
        oldest = time.monotonic() - self.stuck_seconds
        with self._changed:
            stuck = [delivery.uuid for delivery in self._slots.begun() if delivery.progressed_at < oldest]
        if stuck and self.restart_helps():
            raise WorkerStuck(f"no progress for {self.stuck_seconds:.0f} s: operations {', '.join(stuck)}")
        for uuid in stuck:
            self.progressed(uuid)

    def _accept(self, uuid: str) -> None:
        if uuid == NOTICE:
            self.noticed()
            return
        with self._changed:
            if uuid in self._queued or len(self._unsorted) >= UNSORTED_MAX:
                return
            self._unsorted.setdefault(uuid, Delivery(uuid))
            self._start_unsorted()

    def _start_unsorted(self) -> None:
        """While there is room, an operation starts whatever its group is. The caller holds the lock."""
        while self._unsorted and self._slots.has_room():
            oldest = next(iter(self._unsorted))
            self._slots.enqueue(self._unsorted.pop(oldest))
            self._grant_slots()
        if self._unsorted:
            self._has_unsorted.set()
        else:
            self._has_unsorted.clear()

    def _sort(self) -> None:
        """Move wake-ups to the backlogs of their groups. If the control plane does not tell, they share one."""
        while not self.stop.is_set():
            if not self._has_unsorted.wait(TAKE_SECONDS):
                continue
            if len(self._unsorted) < SORT_BATCH:
                self.stop.wait(SORT_PAUSE_SECONDS)
            with self._changed:
                begun = [delivery for delivery in self._slots.begun() if delivery.group == UNKNOWN][:SORT_BATCH]
                batch = list(islice(self._unsorted.values(), SORT_BATCH))
            if not batch:
                continue
            groups: Mapping[str, OperationGroup] = {}
            with logged_errors(_log, "backlog.unsorted", "backlog.broke"):
                groups = self.groups_of([delivery.uuid for delivery in (*begun, *batch)])
            with self._changed:
                for delivery in {*begun, *batch}.intersection(self._slots.begun()):
                    self._slots.regroup(delivery, groups.get(delivery.uuid, UNKNOWN))
                for delivery in batch:
                    if self._unsorted.get(delivery.uuid) is not delivery:  # it has started during the call
                        continue
                    del self._unsorted[delivery.uuid]
                    delivery.group = groups.get(delivery.uuid, UNKNOWN)
                    if self._slots.enqueue(delivery):
                        self._queued.add(delivery.uuid)
                self._grant_slots()
                self._start_unsorted()

    def _grant_slots(self) -> None:
        """Start or resume all operations that may work now. The caller holds the lock."""
        while granted := self._slots.grant(only_resume=self.stop.is_set()):
            delivery, former_phase = granted
            delivery.progressed_at = time.monotonic()
            if former_phase is Phase.QUEUED:
                self._queued.discard(delivery.uuid)
                self._pool.submit(self._run_one, delivery)
        self._changed.notify_all()

    def _run_one(self, delivery: Delivery) -> None:
        """After an error, the operation's lease expires and the sweeper wakes it again."""
        self._this_thread.delivery = delivery
        try:
            with logged_errors(_log, "operation.interrupted", "operation.broke", operation_id=delivery.uuid):
                self.handle(delivery.uuid)
        finally:
            with self._changed:
                self._slots.remove(delivery)
                self._grant_slots()
                self._start_unsorted()
            self.ended()
