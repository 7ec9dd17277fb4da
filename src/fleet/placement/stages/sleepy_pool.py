"""sleepy_pool: with `DEDICATED_SLEEPY_NODES`, keep sleepy and regular instances on separate nodes.

Sleepy instances (`sleep_after_idle_seconds`) are packed densely. If they all wake, they slow their neighbours.
"""

from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Filter

NOT_A_SLEEPY_NODE = DropReason("not_a_sleepy_node", "the instance is sleepy and the node is not in the sleepy pool")
A_SLEEPY_NODE = DropReason("a_sleepy_node", "the node is kept for sleepy instances")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    if not frame.config.dedicated_sleepy_nodes:
        return None
    pool = frame.nodes.sleepy_pool
    return [(NOT_A_SLEEPY_NODE, ~pool)] if query.is_sleepy else [(A_SLEEPY_NODE, pool)]


_POOLS = {"DEDICATED_SLEEPY_NODES": True}
_SLEEPY = {"sleep_after_idle_seconds": 600}

STAGE = Filter(
    order=5,
    reasons=(NOT_A_SLEEPY_NODE, A_SLEEPY_NODE),
    drops=drops,
    figures=lambda query, frame, at: {"sleepy_pool": frame.nodes.attributes[at].sleepy_pool, "sleepy": query.is_sleepy},
    spares_resize_home=True,
    examples=(
        Example("pools off, sleepy instance, regular node", request=_SLEEPY),
        Example("pools off, regular instance, sleepy node", node={"sleepy_pool": True}),
        Example("sleepy instance, regular node", NOT_A_SLEEPY_NODE, request=_SLEEPY, config=_POOLS),
        Example("sleepy instance, sleepy node", request=_SLEEPY, config=_POOLS, node={"sleepy_pool": True}),
        Example("regular instance, sleepy node", A_SLEEPY_NODE, config=_POOLS, node={"sleepy_pool": True}),
    ),
)
