"""held_room: drop the nodes on which `--make-room` is making room for another instance.

That instance, the moves of its task, and evacuations pass. The stage also applies to forks.
"""

from fleet.model.request import Reason
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Filter

NAME = "held_room"
HELD = DropReason("held_for_another", "the node is held for another instance")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    holds = frame.nodes.coded("held_for")
    request = query.request
    if not any(holds.values) or request.reason is Reason.EVACUATE:
        return None
    applicant = request.instance if request.reason in {Reason.CREATE, Reason.MIGRATE} else None
    return [(HELD, holds.where(lambda admitted: bool(admitted) and applicant not in admitted))]


_HELD = {"held_for": ["i1"]}

STAGE = Filter(
    order=19.2,  # late, so that it counts only nodes that would otherwise fit
    reasons=(HELD,),
    drops=drops,
    figures=lambda _query, _frame, _at: {},
    capacity=True,
    examples=(
        Example("another create", HELD, node=_HELD),
        Example("the instance that the room is for", request={"instance": "i1"}, node=_HELD),
        Example(
            "an evacuation",
            request={"reason": "evacuate", "instance": "i2"},
            node=_HELD,
            instances=[{"uuid": "i2", "node": "n2"}],
            others=[{"name": "n2"}],
        ),
    ),
)
