"""sufficient_idle_disk: shed nodes whose disks together are busy for more than 1200 ms per second."""

from fleet.placement.stage import DropReason, Example, Filter

BUSY = "disk_busy_ms_per_second"
BUSY_MS_PER_SECOND_MAX = 1200
DISK_SATURATED = DropReason("disk_saturated", "the node's disks are busy most of the time")

STAGE = Filter(
    order=22,
    reasons=(DISK_SATURATED,),
    drops=lambda query, frame: [(DISK_SATURATED, frame.sample.column(BUSY) > BUSY_MS_PER_SECOND_MAX * 1000)],
    figures=lambda query, frame, at: {
        "busy_time_delta_per_second": frame.sample.shown(BUSY, at),
        "busy_time_threshold": BUSY_MS_PER_SECOND_MAX,
    },
    flags=lambda query, frame: {"unknown_disk_busy_ms_per_second": frame.sample.unknown(BUSY)},
    capacity=True,
    sheds_load=True,
    spares_resize_home=True,
    examples=(
        Example("exactly 1200 ms", node={BUSY: 1200.0}),
        Example("1200.5 ms", DISK_SATURATED, node={BUSY: 1200.5}),
        Example("an unknown busy time (flagged)", node={BUSY: None}),
    ),
)
