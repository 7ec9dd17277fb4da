"""The outcomes of one admission attempt, and the charge that a successful one writes."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from fleet.model.capacity.resources import Amounts, DimensionFigure
from fleet.model.capacity.supply import Holding
from fleet.model.hardware.gpu_inventory import NO_GPUS_REQUESTED, GpuRequest
from fleet.model.hardware.hardware import exclusive_of
from fleet.model.scheduling.neighbour_rules import Break

NOTHING = Amounts()


class Stage(StrEnum):
    """The guards, in the order in which they run."""

    NODE = "node"
    GPU = "gpu"
    RESOURCES = "resources"
    QUOTA = "quota"
    CLAIM = "claim"
    CLUSTER = "cluster"
    RESERVE = "reserve"


NAMESPACE_STAGES = frozenset({Stage.QUOTA, Stage.CLAIM})  # more capacity does not help against these
PAYER_STAGES = NAMESPACE_STAGES | {Stage.CLUSTER}  # another node does not help against these


@dataclass(frozen=True, slots=True)
class Admitted:
    node_id: int
    payer: str | None = None  # a claim's uuid; None: the cluster
    over_claim: tuple[DimensionFigure, ...] = ()  # where an advisory claim is now exceeded
    unguarded: bool = False
    gpu_uuids: tuple[str, ...] = ()  # empty if the node only counts its GPUs
    breaks: tuple[Break, ...] = ()  # constraints of other instances


@dataclass(frozen=True, slots=True)
class AlreadyPlaced:
    node_id: int  # where an earlier attempt charged the instance


@dataclass(frozen=True, slots=True)
class Refused:
    """A guard matched no row. The figures were read after the rollback and may differ from what the guard saw."""

    node_id: int
    failing_stage: Stage
    figures: tuple[DimensionFigure, ...] = ()
    state: str = ""
    scheduling: str = ""
    sample_age_seconds: float | None = None
    ineligible: str = ""
    unclaimed: tuple[DimensionFigure, ...] = ()  # if a claim refused: the cluster's figures, to see if it could grow
    idle: Mapping[str, int] = field(default_factory=dict)  # if the cluster refused: claimed but unused amounts

    @property
    def demand_only(self) -> bool:
        over = [figure.dimension for figure in self.figures if figure.exceeded]
        return self.failing_stage is Stage.NODE and not self.ineligible and over == ["demand"]


@dataclass(frozen=True, slots=True)
class Busy:
    node_id: int  # another transaction holds this node's row; its capacity was not checked


@dataclass(frozen=True, slots=True)
class RuleBroken:
    """A rule held on the cluster view but no longer holds under the locks."""

    node_id: int
    rule: str  # such as `placement_rules[0]` or `require_without_tag role=db`


AdmissionOutcome = Admitted | AlreadyPlaced | Refused | Busy | RuleBroken


@dataclass(frozen=True, slots=True)
class Charge:
    """The ledger row of one instance on one node. Times are the database's microseconds, UTC."""

    charge_id: int
    instance_uuid: str
    namespace: str
    node_id: int
    role: str
    payer: str | None  # None: the cluster, or an incoming charge, which has no payer until it settles
    amounts: Amounts
    placed_at_us: int
    settled_at_us: int | None  # None: the node has not confirmed the domain yet
    grown: Amounts = NOTHING  # growth in place, which samples older than `grown_at_us` cannot include
    grown_at_us: int | None = None
    ahead: Amounts = NOTHING  # growth of a move in progress, already charged to the payer
    gpus: GpuRequest = NO_GPUS_REQUESTED
    gpus_counted: int = 0  # taken from the node's count; the other GPUs are bound by uuid
    sleepy: bool = False
    holdings: tuple[Holding, ...] = ()  # without GPUs
    exclusive: Amounts = NOTHING  # what a claim counts beyond `paid`
    spare_disk_gb: int = 0  # a rescue's disk, or the second copy of a disk that moves; no quota counts it

    @property
    def paid(self) -> Amounts:
        return self.amounts + self.ahead

    @property
    def size(self) -> Amounts:
        """`amounts` with its dedicated vCPUs and its memory in huge pages."""
        return self.amounts + exclusive_of(self.holdings)
