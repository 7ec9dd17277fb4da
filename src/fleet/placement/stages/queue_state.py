"""queue_state: shed nodes with more than 20 waiting jobs, because they would start the instance late."""

from fleet.placement.stage import DropReason, Example, Filter

WAITING_MAX = 20
QUEUE_TOO_LONG = DropReason("queue_too_long", "too many jobs are waiting on the node")

STAGE = Filter(
    order=21,
    reasons=(QUEUE_TOO_LONG,),
    drops=lambda query, frame: [(QUEUE_TOO_LONG, frame.sample.column("queue_waiting") > WAITING_MAX)],
    figures=lambda query, frame, at: {
        "node_queue_waiting": frame.sample.shown("queue_waiting", at),
        "unreasonable_threshold": WAITING_MAX,
    },
    flags=lambda query, frame: {"unknown_queue_waiting": frame.sample.unknown("queue_waiting")},
    capacity=True,
    sheds_load=True,
    spares_resize_home=True,
    examples=(
        Example("20 waiting jobs", node={"queue_waiting": 20}),
        Example("21 waiting jobs", QUEUE_TOO_LONG, node={"queue_waiting": 21}),
        Example("an unknown queue length (flagged)", node={"queue_waiting": None}),
    ),
)
