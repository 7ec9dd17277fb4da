"""sufficient_idle_memory: keep nodes with enough memory, both in the ledger and as measured.

Available memory only falls when guests touch their pages, so the ledger's limit is checked too. *Pending* memory,
which the sample cannot include yet, is divided by the overcommit ratio and subtracted from the available memory.
A guest that locks its memory must also fit the lower limit that results.
"""

from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.placement import stocks
from fleet.placement.columns import UNKNOWN, UNLIMITED, Mask, shown
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

UNKNOWN_LIMIT = DropReason("unknown_limit_memory_mb", "the ledger has no limit for the node")
UNKNOWN_USED = DropReason("unknown_used_memory_mb", "the ledger's use of the node is unknown")
UNKNOWN_TOTAL = DropReason("unknown_memory_max", "the node has not reported its total memory")
UNKNOWN_MEASURED = DropReason(
    "unknown_memory_total_instance_actual", "the sample lacks the memory of running instances"
)
UNKNOWN_AVAILABLE = DropReason("unknown_memory_available", "the sample lacks the available memory")
UNKNOWNS = (UNKNOWN_LIMIT, UNKNOWN_USED, UNKNOWN_TOTAL, UNKNOWN_MEASURED, UNKNOWN_AVAILABLE)
OVER_LIMIT = DropReason("over_limit_memory_mb", "it would exceed the node's memory limit")
BELOW_RESERVATION = DropReason("below_memory_reservation", "it would eat into the node's memory reservation")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    short = [
        (OVER_LIMIT, _over_limit(query, frame)),
        (BELOW_RESERVATION, query.short_of("memory_mb", frame.measured_memory)),
    ]
    if frame.is_complete:
        return short
    limit = frame.limits[1]
    unknown = {
        UNKNOWN_LIMIT: limit == UNKNOWN,
        UNKNOWN_USED: (frame.used[1] == UNKNOWN) & (limit != UNLIMITED),
        UNKNOWN_TOTAL: frame.sample.unknown("memory_max") & (limit == 0),
        UNKNOWN_MEASURED: frame.sample.unknown("memory_total_instance_actual") & (limit != UNLIMITED),
        UNKNOWN_AVAILABLE: frame.sample.unknown("memory_available"),
    }
    return [(reason, query.needed("memory_mb", mask)) for reason, mask in unknown.items()] + short


def _over_limit(query: PlacementQuery, frame: FleetColumns) -> Mask:
    frame = stocks.unlocked(query, frame)
    if not any(need.name == LOCKED_MEMORY for need in query.request.resource_needs):
        return query.short_of("memory_mb", frame.headroom_memory)
    lost = stocks.lost_by(query, frame)
    short = query.short_of("memory_mb", frame.headroom_memory - lost)
    home = query.resize_home
    if home >= 0 and lost[home]:  # a resize can lock memory without adding any
        short[home] = frame.headroom_memory[home] - lost[home] < query.added("memory_mb", home)
    return short


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    frame = stocks.unlocked(query, frame) if at == query.resize_home else frame
    lost = int(query.once(__name__, lambda: stocks.lost_by(query, frame))[at]) if query.request.resource_needs else 0
    found: Figures = {
        "committed_memory_mb": shown(frame.charged_memory[at]),
        "requested_memory_mb": query.added("memory_mb", at),
        "limit_memory_mb": shown(frame.limits[1][at]),
        "available_mb": frame.sample.shown("memory_available", at),
        "pending_memory_mb": int(frame.counter("pending_memory_mb")[at]),
        "memory_reserved_mb": int(frame.sample.memory_reserved[at]),
        "memory_reserved_mb_from_fallback": bool(frame.sample.reserved_from_fallback[at]),
    }
    if lost:
        found["lost_overcommit_mb"] = lost
    return found


_FITS = {"memory_mb": 1024}
_TOO_MUCH = {"memory_mb": 1025}
_TIGHT = {"memory_available": 5120, "memory_reserved_mb": 4096}
_COMMITTED = {"limit_memory_mb": 8192, "used_memory_mb": 7168}
_RUNNING = {"limit_memory_mb": 8192, "used_memory_mb": 0, "memory_total_instance_actual": 7168}
_OLDER = {"memory_available": 3072, "without": ["memory_reserved_mb"]}
_LOCKING = {
    "limit_memory_mb": 8192,
    "used_memory_mb": 5120,
    "resources": [
        {"name": "dedicated-cpus", "part": "2,3", "total": 2, "whole": True, "cell": 0},
        {"name": "cell-memory-mb", "part": "0", "total": 2048, "cell": 0},
        {"name": "locked-memory-mb", "total": 2048},
    ],
}
_RESIZE = {"reason": "resize", "instance": "i1", **_FITS}
_HERE = [{"uuid": "i1", "node": "n1", **_FITS}]

STAGE = Filter(
    order=14,
    reasons=(*UNKNOWNS, OVER_LIMIT, BELOW_RESERVATION),
    drops=drops,
    figures=figures,
    flags=lambda query, frame: {"memory_reserved_mb_from_fallback": frame.sample.reserved_from_fallback},
    capacity=True,
    examples=(
        Example("exactly the measured headroom", request=_FITS, node=_TIGHT),
        Example("one MiB more", BELOW_RESERVATION, _TOO_MUCH, _TIGHT),
        Example("one MiB is pending", BELOW_RESERVATION, _FITS, {**_TIGHT, "pending_memory_mb": 1}),
        Example("the overhead does not fit", BELOW_RESERVATION, _FITS, _TIGHT, config={"INSTANCE_OVERHEAD_MB": 64}),
        Example("exactly up to the limit", request=_FITS, node=_COMMITTED),
        Example("one MiB over the limit", OVER_LIMIT, _TOO_MUCH, _COMMITTED),
        Example("locked memory takes three times its size", request={**_FITS, "dedicated": True}, node=_LOCKING),
        Example("one locked MiB too many", OVER_LIMIT, {**_TOO_MUCH, "dedicated": True}, _LOCKING),
        Example("instances use more than is committed", OVER_LIMIT, _TOO_MUCH, _RUNNING),
        Example("a resize that adds no memory", request=_RESIZE, node={"memory_available": 0}, instances=_HERE),
        Example("no ledger row", UNKNOWN_LIMIT, node={"capacity": None}),
        Example("unknown committed memory", UNKNOWN_USED, node={"without": ["used_memory_mb"]}),
        Example("unknown available memory", UNKNOWN_AVAILABLE, node={"memory_available": None}),
        Example("unknown instance memory", UNKNOWN_MEASURED, node={"memory_total_instance_actual": None}),
        Example("unknown total memory", UNKNOWN_TOTAL, node={"without": ["memory_max", "capacity"]}),
        Example("an older node falls below the fallback reservation", BELOW_RESERVATION, _TOO_MUCH, _OLDER),
    ),
)
