"""Nodes as a placement decision sees them."""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from decimal import Decimal
from enum import StrEnum
from typing import Any, Self

from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.capacity.supply import Supply
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.hardware.gpu_inventory import NO_GPUS, GpuInventory

BACKENDS = ("libvirt", "qemu", "firecracker", "simulated")
WITHOUT_DRIVER = frozenset({"qemu", "firecracker"})  # fleet places instances there but cannot create them
INSTANCES_MAX = 1_000_000
COUNTED_SAMPLE_AGE_SECONDS = 900  # from this age on, a node is left out of the cluster's totals


class NodeState(StrEnum):
    CREATED = "created"
    ACTIVE = "active"  # only these nodes are candidates
    MISSING = "missing"
    ERROR = "error"
    DELETED = "deleted"


class Scheduling(StrEnum):
    ENABLED = "enabled"
    CORDONED = "cordoned"
    DRAINING = "draining"


LEGAL_STATES: Mapping[NodeState, frozenset[NodeState]] = {
    NodeState.CREATED: frozenset({NodeState.ACTIVE, NodeState.ERROR, NodeState.DELETED}),
    NodeState.ACTIVE: frozenset({NodeState.MISSING, NodeState.ERROR, NodeState.DELETED}),
    NodeState.MISSING: frozenset({NodeState.ACTIVE, NodeState.ERROR, NodeState.DELETED}),
    NodeState.ERROR: frozenset({NodeState.ACTIVE, NodeState.MISSING, NodeState.DELETED}),
    NodeState.DELETED: frozenset({NodeState.CREATED, NodeState.MISSING}),  # missing: for a late evacuation
}


@dataclass(frozen=True, slots=True)
class CapacityRow:
    limits: Limits
    used: Amounts
    expected_demand: Decimal = Decimal(0)
    pending_memory_mb: int = 0
    pending_disk_gb: int = 0
    sleepy_memory_mb: int = 0


@dataclass(frozen=True, slots=True)
class Offer:
    """What a node's hypervisor supports. Empty `machines` or `cpu_models` mean unknown; empty `networks` mean none."""

    networks: tuple[str, ...] = ()
    machines: tuple[str, ...] = ()
    cpu_models: tuple[str, ...] = ()
    features: tuple[str, ...] = ()  # values of `Feature`
    user_networks: tuple[str, ...] = ()  # those of `networks` on which QEMU chooses the guest's address
    cpu_features: tuple[str, ...] = ()  # empty: unknown
    closed_networks: tuple[str, ...] = ()  # tenants need a cluster network on them
    unfilterable_networks: tuple[str, ...] = ()  # guests reach each other there, but libvirt can bind no filter
    absent_default: tuple[str, ...] = ()  # its first network, while that is down and so not in `networks`
    same_bridge: tuple[str, ...] = ()  # for each bridge with several names: these names, separated by commas
    worker_lacks: tuple[str, ...] = ()  # stored(0.5.0): see `placement/retired_features.py`

    @classmethod
    def reported(cls, abilities: Mapping[str, Any]) -> Self:
        return cls(**{declared.name: tuple(abilities.get(declared.name, ())) for declared in fields(cls)})

    @property
    def default_network(self) -> str:
        """Empty: it has none."""
        return next(iter(self.absent_default or self.networks), "")

    def other_names(self, network: str) -> list[str]:
        """Return the node's other networks on the same bridge."""
        groups = (group.split(",") for group in self.same_bridge)
        return [name for names in groups if network in names for name in names if name != network]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAbilities:
    """What decides whether a guest can move from or to a node (`placement/moves/receivers.py`)."""

    node_id: int
    name: str
    is_simulated: bool  # and has no worker of its own
    has_worker: bool
    storage: str
    endpoint: MigrationEndpoint | None  # None: guests can neither leave nor arrive by migration
    shared_pools: frozenset[tuple[str, str]] = frozenset()  # further pools with their counters, online or not

    def is_network_pool(self, pool: str) -> bool:
        """Whether QEMU reaches the pool's disks by a network protocol, and not as files."""
        return self.endpoint is not None and pool in self.endpoint.network_access


@dataclass(frozen=True, slots=True)
class NodeRecord:
    name: str
    node_id: int = 0  # 0 without a ledger
    state: str = NodeState.ACTIVE
    scheduling: str = Scheduling.ENABLED  # changed only on purpose, never by a sample
    sample_at_us: int | None = None  # database time at which measuring began; None: no sample
    labels: Mapping[str, str] = field(default_factory=dict)
    region: str = ""
    arch: str = ""
    backend: str = ""
    sleepy_pool: bool = False
    max_instances: int | None = None
    metrics: Mapping[str, Any] = field(default_factory=dict)  # a missing figure is unknown
    capacity: CapacityRow | None = None  # None: no ledger row yet
    counted: bool = True
    gpu: GpuInventory = NO_GPUS
    supplies: tuple[Supply, ...] = ()
    offer: Offer | None = None  # None: no worker has reported, so images and networks are not checked
    storage: str = ""  # if set, used and pending disk in `capacity` are those of this shared storage
    held_for: tuple[str, ...] = ()  # while a task makes room here: the uuids of the instances that may come
