"""One attempt at an operation on its node: its heartbeat, its progress and its calls to the control plane."""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Concatenate, Final, Self

from pydantic import ValidationError

from fleet.agent.snapshots.snapshot_store import StoreAccess
from fleet.config import Settings
from fleet.hypervisor.contract import Hypervisor
from fleet.measure.facts import Machine
from fleet.model.domains.domain import Domain
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline, raise_if_cancelled
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import ApiUnavailable, FleetError, OperationLeaseLost
from fleet.model.image import Image
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.copy_deadline import LowWaterMark
from fleet.model.operations.operation import LEASE_SECONDS, LeasedOperation, WorkResult
from fleet.model.operations.progress import ProgressReport
from fleet.services.base.calls import ControlPlane, NodeCall, NodeScope, P, R
from fleet.services.operations.engine import held_operation
from fleet.services.operations.engine.held_operation import current_kind, settle_points
from fleet.services.recovery import sole_writer
from fleet.telemetry import get_logger, logged_errors

BEATS_PER_LEASE: Final = 3
POLL_SECONDS: Final = 1.0  # between two reports of progress, and two checks for a cancel
POLLING_OPERATIONS: Final = 4  # of one namespace; more of them poll less often
REPEAT_SECONDS: Final = 0.5
RENEWAL_SECONDS: Final = 60.0  # between two renewals of the deadlines that depend on a copy
# These work with the QEMU that the node runs already, or only read the disks.
_WITHOUT_NEW_WRITER: Final = frozenset(
    {
        OperationKind.STOP,
        OperationKind.SLEEP,
        OperationKind.SNAPSHOT,
        OperationKind.FORK,
        OperationKind.MIGRATE,
        OperationKind.CHANGE_DISC,
    }
)

_log = get_logger(__name__)


class Heartbeat:
    """A thread that extends the leases in `held`. It ignores a lost lease; the next write detects that."""

    def __init__(self, control: ControlPlane, *, seconds: float = LEASE_SECONDS) -> None:
        self.seconds = seconds
        self.held: dict[LeasedOperation, float] = {}  # since when, by `time.monotonic`
        self._control = control
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._beat, name="heartbeat", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._ended.set()
        self._thread.join(self.seconds)

    @contextmanager
    def holding(self, leased: LeasedOperation) -> Iterator[None]:
        self.held[leased] = time.monotonic()
        try:
            yield
        finally:
            self.held.pop(leased, None)

    def renew(self, uuid: str) -> None:
        """Extend the lease of an operation, if it is held."""
        for leased in self.held.copy():
            if leased.uuid != uuid:
                continue
            errors = logged_errors(_log, "operation.heartbeat_missed", "operation.broke", operation_id=leased.uuid)
            with errors, suppress(OperationLeaseLost):
                self._control.call(held_operation.renew, leased, self.seconds)

    def _beat(self) -> None:
        """Each lease has its own rhythm, so a short operation costs the API no renewal and no second connection."""
        period = self.seconds / BEATS_PER_LEASE
        due: dict[LeasedOperation, float] = {}
        pause = period
        while not self._ended.wait(pause):
            due = {leased: due.get(leased, since + period) for leased, since in self.held.copy().items()}
            looked_at = time.monotonic()
            for leased, due_at in due.items():
                if due_at <= looked_at:
                    self.renew(leased.uuid)
                    due[leased] = time.monotonic() + period
            pause = min([looked_at + period, *due.values()]) - time.monotonic()


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerContext:
    settings: Settings
    control: ControlPlane
    store: StoreAccess  # of disk snapshots
    hypervisor_of: Callable[[str], Hypervisor]  # by node name
    heartbeat: Heartbeat
    owner: str
    progressed: Callable[[str], None] = lambda _operation: None  # reports that an operation is not stuck
    node: str = ""  # the only node whose operations the worker may take; empty: any
    machine: Machine | None = None  # None: the guests are simulated
    lockless_pools: frozenset[str] = frozenset()  # no lock keeps a second writer out of these
    is_stopped_by_block: Callable[[str], bool] = lambda _uuid: False
    measuring: threading.Lock = field(default_factory=threading.Lock)  # held by the thread that measures `machine`
    free_slot: Callable[[], None] = lambda: None  # lets another operation start beside this one
    take_slot: Callable[[float], bool] = lambda _seconds: True  # False: none became free in that time
    require_storage: Callable[[], None] = lambda: None  # raises StorageOffline, after which the operation waits
    require_pool: Callable[[str], None] = lambda _pool: None  # likewise, for a further storage pool
    stalled_pools: Callable[[], Collection[str]] = tuple  # those in which QEMU would wait; it answers at once
    fault: Callable[[str], None] = lambda _point: None
    monotonic: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep

    def stalled_operations(self) -> set[str]:
        """Return the operations under way that may hang with a pool. A delete or a forced stop ends by itself."""
        held = [leased for leased in self.heartbeat.held.copy() if leased.pools]
        stalled = set(self.stalled_pools()) if held else set()
        return {
            leased.uuid
            for leased in held
            if stalled.intersection(leased.pools)
            and leased.kind is not OperationKind.DELETE
            and not leased.is_forced_stop
        }

    def remote_fault(self, point: str) -> None:
        """Reach a fault point that lies inside a call, if that call runs in another process."""
        if not isinstance(self.control, NodeScope):
            self.fault(point)


class OperationAttempt:
    """`results` came with the lease (`operations/engine/begin.py`), which the worker asked for at `leased_at`."""

    def __init__(
        self,
        worker: WorkerContext,
        leased: LeasedOperation,
        results: Mapping[str, Any] | None = None,
        leased_at: float = float("-inf"),
    ) -> None:
        self.worker = worker
        self.leased = leased
        self.control = worker.control
        self.store = worker.store
        self.fault = worker.fault
        self.instance_uuid = leased.instance_uuid
        self.lease_seconds = worker.heartbeat.seconds
        self.may_retry = leased.attempts < leased.attempts_max
        self._results = results or {}
        self._leased_at = leased_at
        self._progress_at = float("-inf")
        self._asked_at = float("-inf")
        self._marks: dict[str, LowWaterMark] = defaultdict(LowWaterMark)  # by activity
        self._has_unreported_low = False
        self._checked_pools: set[str] = set()
        self._renewed_at = float("-inf")

    @property
    def driver(self) -> Hypervisor:
        return self.worker.hypervisor_of(self.leased.node or "")

    def call(self, call: NodeCall[Concatenate[LeasedOperation, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.repeating(lambda: self.control.call(call, self.leased, *args, **kwargs))

    def repeating(self, request: Callable[[], R]) -> R:
        """Repeat the request for the length of a lease, so that a restart of the API costs no attempt."""
        deadline = self.worker.monotonic() + self.lease_seconds
        while True:
            try:
                return request()
            except ApiUnavailable:
                if self.worker.monotonic() >= deadline:
                    raise
            self.worker.sleep(REPEAT_SECONDS)

    def begin(self, call: NodeCall[[LeasedOperation], R], *, needs_storage: bool = True) -> R:
        """Return the result of the kind's first call. Unless that has ended the attempt, the lease is held.

        A handler that has something to do without the storage calls `require_storage` itself, afterwards.
        """
        try:
            result = call.result.validate_python(self._results[call.name])
            # A worker that has stalled for longer may have lost its lease, and must not touch the guest.
            is_held = self.worker.monotonic() - self._leased_at < self.lease_seconds / BEATS_PER_LEASE
        except (KeyError, ValidationError):
            result = self.call(call)
            is_held = False
        if not is_held and not isinstance(result, WorkResult):
            self.renew_lease()
        if needs_storage and not isinstance(result, WorkResult):
            self.require_storage()
        return result

    def require_storage(self, *, only_deletes: bool = False) -> None:
        """Raise StorageOffline unless all pools in which the guest has a disk on this node are online."""
        self.worker.require_storage()
        for pool in self.leased.pools:
            self.worker.require_pool(pool)
        if not only_deletes:
            self.require_unstalled()
        is_new_guest = self.leased.kind is OperationKind.CREATE and not self.leased.step
        if not is_new_guest and current_kind(self.leased) not in _WITHOUT_NEW_WRITER:
            self.require_sole_writer(self.leased.pools)

    def require_sole_writer(self, pools: Collection[str]) -> None:
        """Raise StorageOffline while another node may write to the guest's disks, and no lock would show that."""
        unchecked = self.worker.lockless_pools.intersection(pools) - self._checked_pools
        if not unchecked:
            return
        try:
            markers = self.driver.foreign_markers(self.instance_uuid, unchecked)
        except HypervisorError as error:
            raise StorageOffline("the markers of its disks cannot be read") from error
        problem = self.call(sole_writer.check, [key for keys in markers.values() for key in keys])
        if problem is not None:
            raise StorageOffline(problem)
        self._checked_pools |= unchecked

    def require_unstalled(self) -> None:
        """Raise StorageOffline if the guest's QEMU would wait for a pool. In a full pool, even its start may."""
        self.require_writable(self.leased.pools)

    def require_writable(self, pools: Collection[str]) -> None:
        """Raise StorageOffline if a write or a rename would wait for one of these pools."""
        for pool in self.worker.stalled_pools():
            if pool in pools:
                self.worker.require_pool(pool)
                raise StorageOffline(f"pool {pool} is full")

    def settle(self, call: NodeCall[Concatenate[LeasedOperation, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Report a successful result."""
        before, after = settle_points(self.leased)
        self.worker.remote_fault(before)
        result = self.call(call, *args, **kwargs)
        self.worker.remote_fault(after)
        return result

    def renew_lease(self) -> None:
        self.call(held_operation.renew, self.lease_seconds)

    def retry(self, error: str) -> WorkResult:
        return self.call(held_operation.retry, error)

    def progress(self, report: ProgressReport) -> None:
        """Store progress at most once a second. 100 % is always stored, because users see it during the next step."""
        self.worker.progressed(self.leased.uuid)
        if self._marks[report.activity].lower(report.remainder):
            self._has_unreported_low = True
        now = self.worker.monotonic()
        if report.percent != 100 and now - self._progress_at < self.poll_seconds():
            return
        renews = self._has_unreported_low and now - self._renewed_at >= RENEWAL_SECONDS
        with logged_errors(_log, "operation.progress_unwritten", operation_id=self.leased.uuid):
            text = str(report)
            self.control.call(held_operation.progress, self.leased, text, self.lease_seconds, has_advanced=renews)
            if renews:
                self._has_unreported_low = False
                self._renewed_at = now
        self._progress_at = self.worker.monotonic()

    def start_progress(self, report: ProgressReport) -> None:
        """`progress` for a slow start, which a cancel aborts. A deadline must not: the start has its own limit."""
        self.progress(report)
        try:
            self.require_unstalled()
        except StorageOffline as offline:  # the driver ends the start, and the next attempt waits
            raise HypervisorError(
                Fault.TIMED_OUT, "a pool of the guest is offline or full", by_request=True
            ) from offline
        if self.leased.deadline_at is None:
            raise_if_cancelled(self.cancelled)

    def is_interrupted(self) -> bool:
        """Check for a cancel or a passed deadline. The handler then undoes its work and reports that."""
        with suppress(FleetError):  # a long copy outlives an outage of the API or the database
            return bool(self.control.call(held_operation.interruption, self.leased.uuid))
        return False

    def cancelled(self) -> bool:
        """`is_interrupted` for a driver that asks several times a second."""
        if self.worker.monotonic() - self._asked_at < self.poll_seconds():
            return False
        if self.is_interrupted():
            return True
        self._asked_at = self.worker.monotonic()
        return False

    def poll_seconds(self) -> float:
        alike = [leased for leased in self.worker.heartbeat.held.copy() if leased.namespace == self.leased.namespace]
        return POLL_SECONDS * max(1.0, len(alike) / POLLING_OPERATIONS)

    def fetch_image(self, spec: DomainSpec) -> None:
        if spec.needed_image is not None and self.driver.needs_image(spec):
            self.download(spec.needed_image)

    def download(self, image: Image) -> None:
        """Put an image into the node's cache, unless that has it. The operation has no slot meanwhile."""

        def cancelled() -> bool:
            self.worker.free_slot()  # a driver asks only while it waits
            return self.cancelled()

        self.driver.fetch_image(image, self.progress, cancelled)
        self.take_slot()

    def take_slot(self) -> None:
        """Call this after a wait and before a guest starts. Else all that waited for one image would start at once."""
        while not self.worker.take_slot(POLL_SECONDS):
            raise_if_cancelled(self.cancelled)

    def domain(self) -> Domain | None:
        return next((domain for domain in self.driver.domains() if domain.uuid == self.instance_uuid), None)

    def domain_exists(self) -> bool | None:
        """None: the hypervisor does not answer."""
        with logged_errors(_log, "domain.unproven", instance_id=self.instance_uuid, node=self.leased.node):
            return self.domain() is not None
        return None

    def guest(self) -> GuestInfo | None:
        return guest_info(self.driver, self.instance_uuid, self.leased.node)


def guest_info(driver: Hypervisor, uuid: str, node: str | None) -> GuestInfo | None:
    """None: unknown, and the guest watcher tries again."""
    with logged_errors(_log, "guest.unknown", instance_id=uuid, node=node):
        guest = driver.guest(uuid)
        if guest != GuestInfo():
            return guest
    return None
