"""region: keep the nodes of the requested region. Without a region every node matches."""

from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

OTHER_REGION = DropReason("other_region", "the node is in another region, or in none")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    wanted = query.request.region
    return [(OTHER_REGION, ~frame.nodes.coded("region").equal(wanted))] if wanted else None


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    return {"region": frame.nodes.attributes[at].region, "required_region": query.request.region}


STAGE = Filter(
    order=6,
    reasons=(OTHER_REGION,),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("no region requested", node={"region": "eu-west"}),
        Example("the same region", request={"region": "eu-west"}, node={"region": "eu-west"}),
        Example("different letter case", OTHER_REGION, request={"region": "eu-west"}, node={"region": "EU-West"}),
        Example("a node without a region", OTHER_REGION, request={"region": "eu-west"}),
    ),
)
