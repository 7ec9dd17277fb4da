"""sufficient_idle_disk: shed nodes whose spindles together are busy for more than DISK_BUSY_MS_MAX of each second.

An SSD counts as busy while any request is open, which says little, so only rotating disks count. A node that does not
report them separately is judged by all its disks.

A migration or an evacuation only ranks such nodes last, because its guest may have nowhere else to go. No move to
them is planned only to balance, to relieve or to make room.
"""

from fleet.model.nodes.sample import SPINDLES_BUSY
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import MOVES, PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Filter

BUSY = "disk_busy_ms_per_second"  # the column; it has the spindles' figure if the sample does
DISK_SATURATED = DropReason("disk_saturated", "the node's disks are busy most of the time")


def saturated(frame: FleetColumns) -> Mask:
    return frame.sample.column(BUSY) > frame.config.disk_busy_ms_max * 1000


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    return [] if query.request.reason in MOVES else [(DISK_SATURATED, saturated(frame))]


STAGE = Filter(
    order=22,
    reasons=(DISK_SATURATED,),
    drops=drops,
    figures=lambda query, frame, at: {
        "busy_time_delta_per_second": frame.sample.shown(BUSY, at),
        "busy_time_threshold": frame.config.disk_busy_ms_max,
    },
    flags=lambda query, frame: {"unknown_disk_busy_ms_per_second": frame.sample.unknown(BUSY)},
    capacity=True,
    sheds_load=True,
    spares_resize_home=True,
    examples=(
        Example("exactly 1200 ms", node={BUSY: 1200.0}),
        Example("1200.5 ms", DISK_SATURATED, node={BUSY: 1200.5}),
        Example("the same under a higher limit", node={BUSY: 1200.5}, config={"DISK_BUSY_MS_MAX": 1201}),
        Example("a mirror of two busy SSDs", node={BUSY: 1400, SPINDLES_BUSY: 0}),
        Example("a mirror of two busy spindles", DISK_SATURATED, node={BUSY: 1400, SPINDLES_BUSY: 1400}),
        Example("an unknown busy time (flagged)", node={BUSY: None}),
    ),
)
