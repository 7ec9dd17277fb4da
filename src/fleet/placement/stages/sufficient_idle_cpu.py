"""sufficient_idle_cpu: keep nodes with enough vCPUs left under the ledger's limit, which the guard also uses.

The larger of running and committed vCPUs counts. The limit is 0 until foreign use has been measured once, so missing
figures are reported first. With `ADMIT_UNSIZED_NODES`, a node without a ledger row gets its limit from its sample.
"""

from fleet.model.capacity.capacity import limit_cpus
from fleet.placement.columns import UNKNOWN, UNLIMITED, shown
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

UNKNOWN_LIMIT = DropReason("unknown_limit_cpus", "the ledger has no limit for the node")
UNKNOWN_USED = DropReason("unknown_used_cpus", "the ledger's use of the node is unknown")
UNKNOWN_SCHEDULABLE = DropReason("unknown_cpu_schedulable", "the node has not reported its CPU count")
UNKNOWN_MEASURED = DropReason("unknown_cpu_total_instance_vcpus", "the sample lacks the vCPUs of running instances")
OVER_LIMIT = DropReason("over_limit_cpus", "it would exceed the node's vCPU limit")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    short = [(OVER_LIMIT, query.short_of("cpus", frame.headroom_cpus))]
    if frame.is_complete:
        return short
    limit = frame.limits[0]
    unknown = {
        UNKNOWN_LIMIT: limit == UNKNOWN,
        UNKNOWN_USED: (frame.used[0] == UNKNOWN) & (limit != UNLIMITED),
        UNKNOWN_SCHEDULABLE: (frame.schedulable == UNKNOWN) & (limit == 0),
        UNKNOWN_MEASURED: frame.sample.unknown("cpu_total_instance_vcpus") & (limit != UNLIMITED),
    }
    return [(reason, query.needed("cpus", mask)) for reason, mask in unknown.items()] + short


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    schedulable = shown(frame.schedulable[at])
    ratio = frame.config.cpu_overcommit_ratio
    foreign = max(0, int(frame.sample.column("cpu_foreign_vcpus")[at]))
    return {
        "current_cpus": shown(frame.charged_cpus[at]),
        "measured_cpus": frame.sample.shown("cpu_total_instance_vcpus", at),
        "committed_cpus": shown(frame.used[0][at]),
        "capacity_row_present": not bool(frame.unsized[at]),
        "requested_cpus": query.added("cpus", at),
        "limit_cpus": shown(frame.limits[0][at]),
        "hard_max_cpus": None if schedulable is None else limit_cpus(schedulable, ratio, foreign),
        "cpu_schedulable": schedulable,
        "cpu_schedulable_from_fallback": bool(frame.schedulable_from_fallback[at]),
    }


_TWO_FREE = {"limit_cpus": 42, "used_cpus": 40}
_UNSIZED = {"capacity": None, "cpu_total_instance_vcpus": 0}
_OLDER = {"without": ["cpu_schedulable", "capacity"], "cpu_total_instance_vcpus": 0}

STAGE = Filter(
    order=13,
    reasons=(UNKNOWN_LIMIT, UNKNOWN_USED, UNKNOWN_SCHEDULABLE, UNKNOWN_MEASURED, OVER_LIMIT),
    drops=drops,
    figures=figures,
    flags=lambda query, frame: {
        "cpu_schedulable_from_fallback": frame.schedulable_from_fallback,
        "capacity_row_absent": frame.unsized,
    },
    capacity=True,
    examples=(
        Example("an exact fit", request={"cpus": 2}, node=_TWO_FREE),
        Example("one vCPU too many", OVER_LIMIT, request={"cpus": 3}, node=_TWO_FREE),
        Example("more vCPUs run than are committed", OVER_LIMIT, {"cpus": 3}, {"cpu_total_instance_vcpus": 40}),
        Example("no limit", request={"cpus": 1000}, node={"limit_cpus": None}),
        Example("no ledger row", UNKNOWN_LIMIT, node=_UNSIZED),
        Example("unsized nodes allowed", request={"cpus": 42}, node=_UNSIZED, config={"ADMIT_UNSIZED_NODES": True}),
        Example("unknown committed vCPUs", UNKNOWN_USED, node={"without": ["used_cpus"]}),
        Example("unknown running vCPUs", UNKNOWN_MEASURED, node={"cpu_total_instance_vcpus": None}),
        Example("no thread count", UNKNOWN_SCHEDULABLE, node={**_OLDER, "cpu_threads": None}),
        Example("42 vCPUs on an older node with 16 threads, 2 reserved, ratio 3", request={"cpus": 42}, node=_OLDER),
    ),
)
