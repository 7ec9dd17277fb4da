"""cpu_max_per_instance: keep nodes whose hypervisor allows that many vCPUs for one domain."""

from fleet.model.capacity.resources import CORES
from fleet.placement.columns import UNKNOWN
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

UNKNOWN_FIGURE = DropReason("unknown_cpu_max_per_instance", "the sample lacks the maximum of vCPUs for one instance")
OVER_MAXIMUM = DropReason("over_cpu_max_per_instance", "the instance has more vCPUs than one instance may have there")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    maximum = frame.sample.column("cpu_max_per_instance")
    unknown = maximum == UNKNOWN
    over = maximum < query.request.cpus
    if query.resize_home >= 0 and not query.added("cpus", query.resize_home) and not query.added_resources[CORES]:
        unknown[query.resize_home] = over[query.resize_home] = False
    return (UNKNOWN_FIGURE, unknown), (OVER_MAXIMUM, over)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    maximum = frame.sample.shown("cpu_max_per_instance", at)
    return {"requested_cpus": query.request.cpus, "cpu_max_per_instance": maximum}


_NODE = {"cpu_max_per_instance": 16}
_LARGE = [{"uuid": "i1", "node": "n1", "cpus": 20}]
_RESIZE = {"reason": "resize", "instance": "i1"}

STAGE = Filter(
    order=12,
    reasons=(UNKNOWN_FIGURE, OVER_MAXIMUM),
    drops=drops,
    figures=figures,
    examples=(
        Example("exactly the maximum", request={"cpus": 16}, node=_NODE),
        Example("one vCPU more", OVER_MAXIMUM, request={"cpus": 17}, node=_NODE),
        Example("dedicated vCPUs count too", OVER_MAXIMUM, request={"cpus": 17, "dedicated": True}, node=_NODE),
        Example("an unknown maximum", UNKNOWN_FIGURE, node={"cpu_max_per_instance": None}),
        Example(
            "an oversized instance shrinks in place", request={**_RESIZE, "cpus": 18}, node=_NODE, instances=_LARGE
        ),
        Example("an oversized instance grows", OVER_MAXIMUM, {**_RESIZE, "cpus": 21}, _NODE, instances=_LARGE),
    ),
)
