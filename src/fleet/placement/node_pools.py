"""Decides whether a request proves that a pool of nodes is full, which is the only reason to ask for a new node."""

from collections import Counter
from typing import Final, NamedTuple

from fleet.model.base.arch import AMD64, effective_arch
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.columns import Mask
from fleet.placement.explain.explanation import all_drops, filters_where, names_of, never_fits, union
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery

REGULAR: Final = "regular"
SLEEPY: Final = "sleepy"


class SpawnPool(NamedTuple):
    arch: str
    name: str


def full_pool(request: PlacementRequest, frame: FleetColumns) -> SpawnPool | None:
    """Return the request's pool if it has no nodes, or if all its usable nodes are known to lack room."""
    # A provider learns only the pool and the size, so its node would not meet any further demand.
    further = request.placement.node or request.placement.labels or request.region or request.needs
    if further or request.reason is not Reason.CREATE:
        return None
    query = PlacementQuery.of(request, frame)
    drops = all_drops(query, frame)

    def dropped(*stages: str) -> Mask:
        return union(frame, (drop for drop in drops if drop.stage in stages))

    schedulable = ~dropped(*filters_where(lambda stage: stage.refusal == "no_schedulable_nodes"))
    members = ~dropped("arch", "sleepy_pool")
    usable = members & schedulable & ~dropped("backend", "image", "cpu_max_per_instance")
    # The other pools bound the size for an empty one, or a tenant could order a machine of any size.
    if never_fits(query, frame)[usable if members.any() else schedulable].all():
        return None
    room = filters_where(lambda stage: stage.capacity and not stage.sheds_load)
    full = union(frame, (drop for drop in drops if drop.stage in room and not drop.reason.startswith("unknown_")))
    excluded = dropped(*filters_where(lambda stage: not stage.capacity))  # by rules, for example
    if (excluded | ~full)[usable].any():
        return None
    arches = Counter(effective_arch(frame.nodes.attributes[at].arch) for at in usable.nonzero()[0])
    arch = request.needed_arch or max(sorted(arches), key=lambda name: arches[name], default=AMD64)
    return SpawnPool(arch, SLEEPY if request.is_sleepy and frame.config.dedicated_sleepy_nodes else REGULAR)


def is_too_small(node: str, request: PlacementRequest, frame: FleetColumns) -> bool:
    """Return whether the node could not hold the request even if it were empty."""
    return node in names_of(frame, never_fits(PlacementQuery.of(request, frame), frame))


def lacks_only_reserve(node: str, request: PlacementRequest, frame: FleetColumns) -> bool:
    drops = all_drops(PlacementQuery.of(request, frame), frame)
    return {drop.stage for drop in drops if node in names_of(frame, drop.nodes)} == {"failure_reserve"}
