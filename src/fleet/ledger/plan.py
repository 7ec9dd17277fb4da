"""A plan: everything that one use case writes, as plain data. `fleet.ledger.apply` writes all of it, or nothing.

A plan changes at most one charge: what an instance holds on a node. The others of its fields are rows: changes to those
that exist, and new rows with new keys.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from decimal import Decimal
from typing import Any, ClassVar, Self

from fleet.ledger.records.decisions import DecisionRow
from fleet.ledger.records.events import Event
from fleet.ledger.records.idempotency import Keyed
from fleet.ledger.records.instances import InstanceChange, NewInstance
from fleet.ledger.records.operations import Cancelling, Ending, NewOperation, OperationChange, Retrying
from fleet.model.admission import AdmissionOutcome
from fleet.model.gpu_inventory import NO_GPUS_REQUESTED, GpuRequest
from fleet.model.resources import Amounts
from fleet.placement.rules import Constraints

NO_LOAD = Decimal(0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Guards:
    """What a growth must pass beside the room on its node and at its payer.

    `target_load` 0 waives the demand clause. `claim_hard`: a claim without room refuses. `admit_unsized`: a node that
    has no limits yet admits, which is recorded. `rules` are those that the instance brings. `wait`: a locked node is
    waited for, a moment.
    """

    sample_age_max_seconds: int
    target_load: Decimal = NO_LOAD
    claim_hard: bool = False
    admit_unsized: bool = False
    rules: Constraints | None = None
    wait: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Growth:
    """More use on a node. `amounts` is what the instance holds there afterwards, with its overhead.

    `held` is what its primary charge was read to hold: that is paid for already. None: it has none.
    `settled`: its domain is known to be there. `gpu_uuids` are the GPUs that this domain has already.
    """

    instance_uuid: str
    namespace: str
    node_id: int
    amounts: Amounts
    demand: Decimal = NO_LOAD
    gpus: GpuRequest = NO_GPUS_REQUESTED
    sleepy: bool = False
    held: Amounts | None = None
    gpu_uuids: tuple[str, ...] = ()
    settled: bool = False

    schedulings: ClassVar[tuple[str, str]] = ("enabled", "enabled")
    """The scheduling states that admit it."""
    unjudged: ClassVar[int] = -1
    """Up to which amount a dimension is not judged: what does not grow a charge that is there always fits."""

    @classmethod
    def of(cls, other: Growth, **more: Any) -> Self:
        """Return this kind of growth on the same node, in the same size, with what differs."""
        return cls(**{**{field.name: getattr(other, field.name) for field in fields(Growth)}, **more})

    @property
    def unjudged_by_payer(self) -> int:
        """The same at the payer's guards."""
        return -1 if self.held is None else 0

    @property
    def paid(self) -> Amounts:
        """What the payer is charged: all of it, or what it does not pay already."""
        return self.amounts if self.held is None else (self.amounts - self.held).floored()

    @property
    def added(self) -> Amounts:
        """What the node is charged."""
        return self.amounts


@dataclass(frozen=True, slots=True, kw_only=True)
class AddCharge(Growth):
    """The charge of an instance that has none.

    `settled`: its domain is known to be there, or will be without a further word, `settles_in_seconds` from now.
    """

    settles_in_seconds: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RedirectCharge(Growth):
    """The draft that `from_node_id` holds moves here, in its size; with `settled`, any charge does."""

    from_node_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ReserveCharge(Growth):
    """The destination of a move: its source keeps the primary charge until the move ends. What grows is paid now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResizeCharge(Growth):
    """Another size where the instance is. Only what grows is judged and charged; slots and GPUs stay as they are.

    `held` and `demand` are the ledger's to find: a plan names the amounts, never a difference. `demand_per_vcpu` is for
    the vCPUs that are added.
    """

    demand_per_vcpu: Decimal = NO_LOAD

    schedulings: ClassVar[tuple[str, str]] = ("enabled", "cordoned")
    unjudged: ClassVar[int] = 0

    @property
    def added(self) -> Amounts:
        """What the node is charged."""
        return self.paid


@dataclass(frozen=True, slots=True)
class SettleCharge:
    """The domain was proved: the instance's charge is a draft no longer."""

    instance_uuid: str


@dataclass(frozen=True, slots=True)
class ReleaseCharges:
    """All that the instance holds goes back. `about` stands in the event of each charge that went."""

    instance_uuid: str
    about: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class SettleMove:
    """The instance runs on its destination, which holds the only charge from now on."""

    instance_uuid: str


@dataclass(frozen=True, slots=True)
class AbortMove:
    """The instance stays at its source; the destination gets back what it held."""

    instance_uuid: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What is written together. Each field is written at its place in the lock order.

    `guards` None: the growth records what is so already, or what an operator forces; nothing is asked. `key` is the
    caller's idempotency key, with what a retry is answered. `fault` names the point that a test of failures reaches
    when the rows are written and nothing is committed.
    """

    charge: Growth | SettleCharge | ReleaseCharges | SettleMove | AbortMove | None = None
    guards: Guards | None = None
    key: tuple[Keyed, Mapping[str, Any]] | None = None
    changes: tuple[InstanceChange | OperationChange | Ending | Cancelling | Retrying, ...] = ()
    instance: NewInstance | None = None
    operation: NewOperation | None = None
    decision: DecisionRow | None = None
    events: tuple[Event, ...] = ()
    fault: str = ""


@dataclass(frozen=True, slots=True)
class Written:
    """All of the plan is committed."""


@dataclass(frozen=True, slots=True)
class Outdated:
    """A row is not what the plan was made for, so nothing was written: read again. `what` names the row's kind."""

    what: str


@dataclass(frozen=True, slots=True)
class Postponed:
    """The plan could not be written together with the others. Apply it alone to learn its outcome."""


class Undone(Exception):
    """Rolls a plan back; `outcome` is what became of it."""

    def __init__(self, outcome: AdmissionOutcome | Outdated) -> None:
        super().__init__(str(outcome))
        self.outcome = outcome
