"""A plan is everything that one use case writes, as plain data. `apply.py` writes all of it or nothing."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from decimal import Decimal
from typing import TYPE_CHECKING, Any, ClassVar, Self

from fleet.ledger.records.cdroms import CdromChange
from fleet.ledger.records.events import Event
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.ledger.records.instances import InstanceChange, NewInstance
from fleet.ledger.records.operations import NewOperation, OperationUpdate
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.ledger.records.snapshots.disk_snapshots import DiskSnapshotChange
from fleet.ledger.records.task_state.tasks import TaskChange
from fleet.model.access.actor import Actor
from fleet.model.capacity.admission import NOTHING, AdmissionOutcome, Stage
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Need
from fleet.model.disks import DEFAULT_POOL
from fleet.model.hardware.gpu_inventory import NO_GPUS_REQUESTED, GpuRequest
from fleet.model.hardware.hardware import exclusive_of
from fleet.model.networks.network_access import Joins

if TYPE_CHECKING:  # it imports numpy, which sf-resources does not need
    from fleet.placement.rules import Constraints


@dataclass(frozen=True, slots=True)
class SurvivalProof:
    """The conditions under which a growth is proven to strand no instance (`capacity/survival_proof.py`)."""

    seen: int  # the number of the latest growth that the proof includes
    unseen_max: int
    is_tight: bool  # every later proof must include this growth


@dataclass(frozen=True, slots=True, kw_only=True)
class Guards:
    """What a growth must pass in addition to the capacity of its node and its payer."""

    sample_age_max_seconds: int
    target_load: Decimal = Decimal(0)  # 0 waives the demand clause
    claim_hard: bool = False  # a full claim refuses
    keep_reserve: bool = False  # the growth may not use the failure reserve
    proof: SurvivalProof | None = None  # the plans of a batch share one
    admit_unsized: bool = False  # a node without limits admits, with a warning event
    rules: Constraints | None = None
    wait: bool = False  # wait briefly for a locked node
    root_pool: str = DEFAULT_POOL  # a hard claim must have a limit on it


@dataclass(frozen=True, slots=True, kw_only=True)
class Arrival:
    """A tagged instance that comes to a node, where it may break the constraints of others."""

    name: str
    tags: tuple[tuple[str, str], ...]
    with_rules: bool  # false under `AFFINITY_MATCHING=preferred`
    may_break: bool  # it goes ahead, and both instances get an event
    companions: frozenset[str] = frozenset()  # they move in the same transaction, and check their own constraints


@dataclass(frozen=True, slots=True, kw_only=True)
class Growth:
    """More use on a node."""

    instance_uuid: str
    namespace: str
    node_id: int
    amounts: Amounts  # what the instance holds there afterwards, including overhead
    demand: Decimal = Decimal(0)
    gpus: GpuRequest = NO_GPUS_REQUESTED
    resources: tuple[Need, ...] = ()  # its needs apart from GPUs
    sleepy: bool = False
    held: Amounts | None = None  # its primary charge as the caller read it; this much is paid already
    gpu_uuids: tuple[str, ...] = ()  # the GPUs that its domain has already
    settled: bool = False  # its domain is known to exist
    arrival: Arrival | None = None  # None: it has no tags

    schedulings: ClassVar[tuple[str, ...]] = ("enabled",)

    @classmethod
    def of(cls, other: Growth, **changes: Any) -> Self:
        """Convert another kind of growth to this one."""
        return cls(**{one.name: getattr(other, one.name) for one in fields(Growth)} | changes)

    @property
    def needs(self) -> tuple[Need, ...]:
        """What it must get from the node's supplies."""
        return (self.gpus.as_need(self.gpu_uuids), *self.resources) if self.gpus.count else self.resources

    @property
    def size(self) -> Amounts:
        """`amounts` with its dedicated vCPUs and its memory in huge pages."""
        return self.amounts + exclusive_of(self.resources)

    @property
    def added(self) -> Amounts:
        """What the node is charged."""
        return self.amounts

    @property
    def paid(self) -> Amounts:
        """What the payer is charged."""
        return self.amounts if self.held is None else (self.amounts - self.held).floored()

    @property
    def shrunk(self) -> Amounts:
        """What the node and the payer get back at once."""
        return NOTHING

    @property
    def unchecked_up_to(self) -> int:
        """The node's guard skips a dimension that grows by at most this much.

        A new charge is checked even for 0, unless it has cores or pages in place of ordinary vCPUs or memory.
        """
        return 0 if self.resources and exclusive_of(self.resources) != NOTHING else -1

    @property
    def payer_unchecked_up_to(self) -> int:
        return self.unchecked_up_to if self.held is None else 0

    @property
    def meets_quota(self) -> bool:
        """Whether a quota may refuse it. That never holds for a mere move."""
        return True


@dataclass(frozen=True, slots=True, kw_only=True)
class AddCharge(Growth):
    """The first charge of an instance."""

    settles_in_seconds: int = 0  # with `settled`: the domain will exist after this time, without a confirmation


@dataclass(frozen=True, slots=True, kw_only=True)
class RedirectCharge(Growth):
    """Moves a draft to this node, in the same size. With `settled`, it moves any charge."""

    from_node_id: int

    @property
    def meets_quota(self) -> bool:
        return False


@dataclass(frozen=True, slots=True, kw_only=True)
class ReserveCharge(Growth):
    """Reserves the destination of a move. The source keeps the primary charge until the move ends."""

    revision: int | None = None  # of the instance when the destination was chosen; an update since outdates the plan
    is_resize: bool = False

    @property
    def meets_quota(self) -> bool:
        return self.is_resize


@dataclass(frozen=True, slots=True, kw_only=True)
class LastResortCharge(ReserveCharge):
    """Reserves a node that fleet keeps cordoned, because it has failed twice (`model/fencing/node_return.py`)."""

    schedulings: ClassVar[tuple[str, ...]] = ("enabled", "cordoned")


@dataclass(frozen=True, slots=True, kw_only=True)
class ResizeCharge(Growth):
    """Another size on the same node. Only the increase is checked. The ledger fills in `held` and `demand`."""

    demand_per_vcpu: Decimal = Decimal(0)
    sets_resources: bool = False  # otherwise the charge keeps its holdings; it always keeps its GPUs
    chooses_anew: bool = False  # with `sets_resources`: it keeps only those cores and pages that the node still offers
    spare_disk_gb: int | None = None  # as in `Charge`; None keeps it

    schedulings: ClassVar[tuple[str, ...]] = ("enabled", "cordoned")

    @property
    def needs(self) -> tuple[Need, ...]:
        return self.resources if self.sets_resources else ()

    @property
    def added(self) -> Amounts:
        return self.paid

    @property
    def shrunk(self) -> Amounts:
        return NOTHING if self.held is None else (self.held - self.amounts).floored()

    @property
    def unchecked_up_to(self) -> int:
        return 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplaceHardware(ResizeCharge):
    """Other cores and pages for a guest that cannot start on its own. Like a start, it works on a draining node."""

    sets_resources: bool = True
    chooses_anew: bool = True

    schedulings: ClassVar[tuple[str, ...]] = ("enabled", "cordoned", "draining")


@dataclass(frozen=True, slots=True)
class SettleCharge:
    """The node has confirmed the domain, so the charge is no longer a draft."""

    instance_uuid: str


@dataclass(frozen=True, slots=True)
class ReleaseCharges:
    instance_uuid: str
    about: Mapping[str, Any]  # added to the event of each released charge
    by: Actor = field(kw_only=True)


@dataclass(frozen=True, slots=True)
class SettleMove:
    instance_uuid: str


@dataclass(frozen=True, slots=True)
class AbortMove:
    instance_uuid: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Takeover:
    """The new instance replaces an adopted guest (`takeovers.py`)."""

    uuid: str  # of the adopted instance
    last_start: int  # as it was before the copy of its disks began
    by: Actor


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    charge: Growth | SettleCharge | ReleaseCharges | SettleMove | AbortMove | None = None
    guards: Guards | None = None  # None: the growth records a fact, or an operator forces it
    key: tuple[Keyed, Mapping[str, Any]] | None = None  # the idempotency key and the answer to a retry
    changes: tuple[InstanceChange | OperationUpdate, ...] = ()
    instance: NewInstance | None = None
    joins: Joins | None = None  # only with the first charge of a created instance
    takeover: Takeover | None = None  # likewise
    operation: NewOperation | None = None
    disk_snapshot: DiskSnapshotChange | None = None
    cdroms: tuple[CdromChange, ...] = ()
    task: TaskChange | None = None
    decision: DecisionRow | None = None
    events: tuple[Event, ...] = ()
    fault: str = ""  # the name of the point just before COMMIT, for fault tests

    @property
    def growth(self) -> Growth:
        """The charge of a plan that is known to grow."""
        assert isinstance(self.charge, Growth)
        return self.charge


@dataclass(frozen=True, slots=True)
class Written:
    """The plan is committed."""


@dataclass(frozen=True, slots=True)
class Outdated:
    """A row changed after the plan was made, so nothing was written. Read again."""

    what: str  # the kind of row


@dataclass(frozen=True, slots=True)
class Postponed:
    """The plan could not be written together with the others. Apply it alone to learn its outcome."""


class Rollback(Exception):
    """Rolls a plan back with a known outcome."""

    def __init__(self, outcome: AdmissionOutcome | Outdated) -> None:
        super().__init__(str(outcome))
        self.outcome = outcome


class GuardRefused(Exception):
    """Rolls a plan back because a guard matched no row. The figures are read afterwards."""

    def __init__(self, stage: Stage, claim: str | None = None, requested: Amounts | None = None) -> None:
        super().__init__(f"the {stage} guard refused")
        self.stage = stage
        self.claim = claim
        self.requested = requested  # None: what the growth pays


class ChargeConflict(Exception):
    """Rolls a plan back because the instance has a charge already, or not the one that the plan moves."""
