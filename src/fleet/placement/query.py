"""A placement request resolved against one view of the fleet."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Self, TypeVar

import numpy as np

from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import Holding, totals_of
from fleet.model.hardware.gpu_inventory import GpuRequest
from fleet.model.input_errors import refusal_of
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.columns import Indexes, Ints, Mask
from fleet.placement.fleet_columns import FleetColumns

T = TypeVar("T")
MOVES: Final = frozenset({Reason.MIGRATE, Reason.EVACUATE})


@dataclass(frozen=True, slots=True)
class PlacementQuery:
    """Nodes are given by index; -1 means none. Where the instance is already charged, only its growth counts."""

    request: PlacementRequest
    amounts: Amounts
    growth: Mapping[int, Amounts]  # for each node that holds a charge of the instance
    disk_growth: Mapping[int, int]  # for each node that shares the storage of the instance's disk
    source: int  # the node that a move leaves
    resize_home: int
    fork_home: int
    pin: int
    destinations: Mask | None
    unknown_destinations: tuple[str, ...]
    holdings: tuple[Holding, ...] = ()  # of the instance that is moved or resized
    memo: dict[object, Any] = field(default_factory=dict, compare=False, repr=False)

    @classmethod
    def of(cls, request: PlacementRequest, frame: FleetColumns) -> Self:
        """Raises InvalidRequest if a resize, move or fork names no instance of the cluster view."""
        amounts = request.amounts(frame.config.instance_overhead_mb)
        index = frame.nodes.index
        reason = request.reason
        names = request.destinations
        instance = None if request.instance is None else frame.instances.get(request.instance)
        if instance is None and reason is not Reason.CREATE:
            problem = "is required" if request.instance is None else "is not in the cluster view"
            message = f"{problem}; a request with reason {reason} starts from a placed instance"
            raise refusal_of([{"field": "instance", "message": message}])
        home = index.get(instance.node, -1) if instance and instance.node else -1
        growth = {}
        disk_growth = {}
        if instance and reason is not Reason.FORK:  # a fork gets a charge of its own
            for node, held in instance.held():
                if node in index:
                    more = amounts - Amounts(held.cpus, held.memory_mb, held.disk_gb, 1)
                    growth[index[node]] = more.floored() if reason is Reason.RESIZE else Amounts()
        storage = frame.nodes.attributes[home].storage if home in growth else None
        if instance and storage:
            added_gb = growth[home].disk_gb
            if request.data_disks:  # an evacuation that restores a snapshot can add some
                added_gb = max(0, amounts.disk_gb - instance.amounts.disk_gb)
            sharing = np.flatnonzero(frame.nodes.coded("storage").equal(storage))
            disk_growth = dict.fromkeys(sharing.tolist(), added_gb)
        return cls(
            request=request,
            amounts=amounts,
            growth=growth,
            disk_growth=disk_growth,
            source=home if reason in MOVES else -1,
            resize_home=home if reason is Reason.RESIZE else -1,
            fork_home=home if reason is Reason.FORK else -1,
            pin=-1 if request.placement.node is None else index.get(request.placement.node, -1),
            destinations=None if names is None else frame.mask([index[name] for name in names if name in index]),
            unknown_destinations=tuple(name for name in names if name not in index) if names else (),
            holdings=instance.holdings if instance and growth else (),
        )

    @property
    def is_pinned(self) -> bool:
        return self.request.placement.node is not None

    @property
    def must_stay(self) -> bool:
        """Whether only the instance's own node is considered, as for a change of its disks."""
        if self.resize_home < 0:
            return False
        if self.pin == self.resize_home:
            return True
        return self.destinations is not None and np.flatnonzero(self.destinations).tolist() == [self.resize_home]

    @property
    def gpus(self) -> GpuRequest:
        return self.request.gpu_request

    @property
    def added_resources(self) -> Counter[str]:
        """What the instance would hold beyond what it has now, by resource. A move adds nothing."""
        if self.request.reason in MOVES:
            return Counter()
        if self.request.reason is Reason.RESIZE:
            return totals_of(self.request.resource_needs) - totals_of(self.holdings)
        return totals_of(self.request.needs)

    @property
    def is_fork(self) -> bool:
        return self.request.reason is Reason.FORK

    @property
    def is_sleepy(self) -> bool:
        return self.request.is_sleepy

    @property
    def namespace(self) -> str:
        return self.request.namespace or ""

    def once(self, key: object, compute: Callable[[], T]) -> T:
        """Cache a result that a stage needs again for the figures of each node."""
        if key not in self.memo:
            self.memo[key] = compute()
        result: T = self.memo[key]
        return result

    def holders(self, dimension: str) -> Collection[int]:
        """Return the nodes whose counter already includes the instance."""
        return self.growth.keys() | self.disk_growth if self.disk_growth and dimension == "disk_gb" else self.growth

    def added(self, dimension: str, at: int) -> int:
        """Return what the placement would add to one node."""
        if at in self.disk_growth and dimension == "disk_gb":
            return self.disk_growth[at]
        return int(getattr(self.growth.get(at, self.amounts), dimension))

    def added_each(self, dimension: str, at: Indexes) -> Ints:
        added = np.full(len(at), getattr(self.amounts, dimension), dtype=np.int64)
        for holder in self.holders(dimension):
            added[at == holder] = self.added(dimension, holder)
        return added

    def is_exempt(self, dimension: str) -> bool:
        """A guest with cores or pages is not checked against a counter that it adds nothing to, as in the guard."""
        return bool(self.request.dedicated or self.request.huge_pages_mb) and getattr(self.amounts, dimension) == 0

    def short_of(self, dimension: str, headroom: Ints) -> Mask:
        """Return where the headroom is too small. An existing charge that does not grow always fits."""
        if self.is_exempt(dimension):
            return np.zeros(len(headroom), dtype=np.bool_)
        short: Mask = headroom < getattr(self.amounts, dimension)
        for at in self.holders(dimension):
            more = self.added(dimension, at)
            short[at] = more > 0 and bool(headroom[at] < more)
        return short

    def needed(self, dimension: str, missing: Mask) -> Mask:
        """Return where a missing figure matters: everywhere except where an existing charge does not grow."""
        unchanged = [at for at in self.holders(dimension) if self.added(dimension, at) == 0]
        if unchanged:
            missing = missing.copy()
            missing[unchanged] = False
        return missing


def avoiding(request: PlacementRequest, frame: FleetColumns, nodes: Collection[str]) -> PlacementRequest:
    """Rule nodes out. A decision then also offers those that affinity or a resize in place have kept back."""
    names = frame.nodes.names if request.destinations is None else request.destinations
    return request.model_copy(update={"destinations": [name for name in names if name not in nodes]})


def on_other_networks(request: PlacementRequest, frame: FleetColumns, at: int) -> PlacementRequest | None:
    """Keep a create to the nodes whose first network differs from this node's. None: it has no such choice."""
    if request.networks or request.placement.node or request.reason is not Reason.CREATE:
        return None
    first_networks = [node.offer.default_network if node.offer else "" for node in frame.nodes.attributes]
    by_node = zip(frame.nodes.names, first_networks, strict=True)
    narrowed = avoiding(request, frame, {node for node, network in by_node if network in {first_networks[at], ""}})
    return narrowed if narrowed.destinations else None
