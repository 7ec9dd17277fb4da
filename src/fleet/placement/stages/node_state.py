"""node_state: keep active nodes with a recent sample, by the database's clock. Other nodes' figures are unreliable.

A node whose storage is offline stays active, but cannot start a guest.
"""

from fleet.placement.columns import STATES, UNKNOWN
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

NOT_ACTIVE = DropReason("not_active", "the node is not active")
STALE_SAMPLE = DropReason("stale_sample", "the node's last sample is too old, or there is none")
STORAGE_OFFLINE = DropReason("storage_offline", "the node's storage does not answer, or is not mounted")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    found = [(NOT_ACTIVE, frame.inactive()), (STALE_SAMPLE, frame.stale())]
    offline = frame.nodes.storage_offline
    return found if offline is None else [*found, (STORAGE_OFFLINE, offline)]


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    state = int(frame.counter("state")[at])
    sample_at = int(frame.counter("sample_at_us")[at])
    values: Figures = {
        "state": None if state == UNKNOWN else STATES[state],
        "sample_age_seconds": None if sample_at == UNKNOWN else (frame.now_us - sample_at) / 1_000_000,
        "maximum_age_seconds": frame.config.node_metrics_max_age_seconds,
    }
    if problem := frame.nodes.attributes[at].storage_problem:
        values["storage_offline"] = problem
    return values


STAGE = Filter(
    order=2,
    reasons=(NOT_ACTIVE, STALE_SAMPLE, STORAGE_OFFLINE),
    drops=drops,
    figures=figures,
    refusal="no_schedulable_nodes",
    examples=(
        Example("a sample of 119 seconds", node={"sample_age_seconds": 119}),
        Example("a sample of exactly the maximum age", STALE_SAMPLE, node={"sample_age_seconds": 120}),
        Example("no sample", STALE_SAMPLE, node={"sample_age_seconds": None}),
        Example("a raised maximum age", node={"sample_age_seconds": 200}, config={"NODE_METRICS_MAX_AGE_SECONDS": 300}),
        Example("a node in error", NOT_ACTIVE, node={"state": "error"}),
        Example("a newly registered node", NOT_ACTIVE, node={"state": "created"}),
        Example("a storage that hangs", STORAGE_OFFLINE, node={"storage_offline": "storage nfs-1 does not answer"}),
    ),
)
