"""node_pin: keep only the node that the request names. That node must still pass all other stages."""

import numpy as np

from fleet.placement.stage import DropReason, Example, Filter

NOT_THE_PINNED = DropReason("not_the_pinned_node", "the request names another node")

STAGE = Filter(
    order=1,
    reasons=(NOT_THE_PINNED,),
    drops=lambda query, frame: [(NOT_THE_PINNED, np.arange(len(frame)) != query.pin)] if query.is_pinned else None,
    figures=lambda query, frame, at: {"pinned_node": query.request.placement.node},
    refusal="pin_ineligible",
    examples=(
        Example("no pin"),
        Example("pinned to this node", request={"placement": {"node": "n1"}}),
        Example("pinned to another node", NOT_THE_PINNED, request={"placement": {"node": "n2"}}),
    ),
)
