"""failure_reserve: with `SURVIVE=node`, keep [room to lose any node](../reference/capacity.md#failure-reserve).

The reserve belongs to the whole cluster, so the stage drops all nodes or none. Only disk differs: a node on shared
storage needs no disk reserve. Moves may use the reserve, and a resize is checked only for its increase.
"""

import numpy as np

from fleet.model.capacity.capacity import reserve_headroom
from fleet.model.capacity.resources import DIMENSIONS, Amounts
from fleet.model.request import Reason
from fleet.placement import stocks
from fleet.placement.columns import ENABLED, UNLIMITED, Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import MOVES, PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

REASONS = {
    name: DropReason(f"reserve_{name}", f"the other nodes would lack the {noun} to replace a failed node")
    for name, noun in zip(DIMENSIONS, ("vCPUs", "memory", "disk", "slots"), strict=True)
}


def covered(frame: FleetColumns, dimension: str) -> Mask:
    """Return the nodes that count for the reserve of a dimension."""
    sized = ~frame.unsized
    return sized & frame.nodes.coded("storage").equal("") if dimension == "disk_gb" else sized


def headroom(frame: FleetColumns, *, emptied: bool = False) -> dict[str, int]:
    """Return what the cluster can admit outside the reserve, now or without any instance. Omit unlimited dimensions."""
    usable = frame.responding() & (frame.counter("scheduling") == ENABLED) & (frame.counter("counted") == 1)
    found = {}
    for name, limit, committed in zip(DIMENSIONS, frame.limits, frame.used, strict=True):
        nodes = covered(frame, name)
        used = np.where(nodes & (not emptied), np.maximum(committed, 0), 0)
        unlimited = nodes & usable & (limit == UNLIMITED)
        free = np.where(nodes & usable & ~unlimited & (committed >= 0), np.maximum(limit - used, 0), 0)
        sums = free.sum(), (used + free).max(initial=0), unlimited.sum(), used[unlimited].sum()
        if nodes.any() and (left := reserve_headroom(*map(int, sums))) is not None:
            found[name] = left
    return found


def beside_claims(frame: FleetColumns) -> dict[str, int]:
    """Return the part of `headroom` that must also hold what claims reserve."""
    if frame.config.survive == "none":
        return {}
    left = headroom(frame)
    if not frame.nodes.coded("storage").equal("").all():
        left.pop("disk_gb", None)  # the disks of a claim may go to shared storage
    return left


def _is_redirect(query: PlacementQuery, frame: FleetColumns) -> bool:
    """A create for which room is held names its instance too, but has no charge yet."""
    request = query.request
    if request.reason is not Reason.CREATE or request.instance is None:
        return False
    return not any(request.instance in uuids for uuids in frame.nodes.coded("held_for").values)


def increase(query: PlacementQuery, frame: FleetColumns) -> Amounts:
    """Return what a placement takes from the cluster's headroom at most, once any move has ended."""
    request = query.request
    if _is_redirect(query, frame) or request.reason in MOVES:
        return Amounts()
    added = next(iter(query.growth.values()), query.amounts)
    if request.resource_needs:
        lost = stocks.lost_memory(frame, request.resource_needs, query.holdings)
        added += Amounts(memory_mb=int(lost.max(initial=0)))
    return added


def shortfalls(query: PlacementQuery, frame: FleetColumns, *, emptied: bool = False) -> dict[str, int]:
    """Return what the reserve would lack after the placement, in the dimensions that grow."""
    if frame.config.survive == "none":
        return {}
    added = increase(query, frame).as_dict()
    left = headroom(stocks.unlocked(query, frame), emptied=emptied)
    return {name: added[name] - left[name] for name in left if added[name] > max(0, left[name])}


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    if frame.config.survive == "none" or increase(query, frame) == Amounts():
        return None
    return [(REASONS[name], covered(frame, name)) for name in shortfalls(query, frame)]


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    lacking = query.once(__name__, lambda: shortfalls(query, frame))
    return {f"shortfall_{name}": amount for name, amount in lacking.items()}


_ON = {"SURVIVE": "node"}
_TWIN = [{"name": "n2"}]

STAGE = Filter(
    order=19.5,
    reasons=tuple(REASONS.values()),
    drops=drops,
    figures=figures,
    capacity=True,
    examples=(
        Example("two equal nodes, filled to the size of one", None, {"cpus": 38}, config=_ON, others=_TWIN),
        Example("one vCPU more", REASONS["cpus"], {"cpus": 39}, config=_ON, others=_TWIN),
        Example("too much memory", REASONS["memory_mb"], {"memory_mb": 184_321}, config=_ON, others=_TWIN),
        Example("too much local disk", REASONS["disk_gb"], {"disk_gb": 941}, config=_ON, others=_TWIN),
        Example("that disk on shared storage", None, {"disk_gb": 941}, {"storage": "nfs"}, _ON, others=_TWIN),
        Example("too few slots", REASONS["instances"], config=_ON, others=[{"name": "n2", "limit_instances": 2}]),
        Example("a cordoned partner", REASONS["cpus"], config=_ON, others=[{"name": "n2", "scheduling": "cordoned"}]),
        Example(
            "one vCPU more, with --make-room",
            REASONS["cpus"],
            request={"cpus": 39, "instance": "i1"},
            node={"held_for": ["i1"]},
            config=_ON,
            others=_TWIN,
        ),
    ),
)
