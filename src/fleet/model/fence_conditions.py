"""When the reconciler must not fence a missing node by itself."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from fleet.model.cluster_config import ClusterConfig
from fleet.model.fence_devices import FenceDevice
from fleet.model.node import Scheduling


class FenceReason(StrEnum):
    NOT_IN_FILE = "not_in_file"
    MANUAL = "manual"
    CORDONED = "cordoned"
    DRAINING = "draining"
    CLEAN_STOP = "clean_stop"
    OLD_WORKER = "old_worker"  # compat(0.1.0)
    FAILED_BEFORE = "failed_before"
    TOO_MANY_MISSING = "too_many_missing"
    SERVICE_GAP = "service_gap"
    OTHER_FENCING = "other_fencing"
    OTHER_EVACUATION = "other_evacuation"
    HOURLY_LIMIT = "hourly_limit"
    GUEST_CANNOT_RESTART = "guest_cannot_restart"
    NO_GUEST = "no_guest"
    WORKER_ANSWERS = "worker_answers"
    QUEUE_ERROR = "queue_error"


class FenceRefusal(NamedTuple):
    reason: FenceReason
    detail: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Outage:
    """A missing node that has not been evacuated. Its outage began with its last sample."""

    node_id: int
    name: str
    scheduling: Scheduling
    sample_at: int
    read_at: int
    has_announced_stop: bool
    has_old_worker: bool  # compat(0.1.0): its daemons cannot announce a stop
    has_failed_fencing: bool
    own_attempts: int  # the part of `ClusterFacts.attempts` that was made in this outage
    reported: Sequence[str] = ()  # the reasons that have an event already

    def is_due(self, config: ClusterConfig) -> bool:
        seconds = config.node_metrics_max_age_seconds + config.fence_after_seconds
        return config.auto_evacuate and self.read_at - self.sample_at >= seconds * 1_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    nodes: int  # without the evacuated ones
    outages: Sequence[Outage]
    attempts: int  # automatic fencings of the last hour
    being_fenced: str | None  # the node of another fencing
    being_evacuated: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFindings:
    """What takes seconds to find out. The defaults raise no objection, for a first look without these."""

    stuck_guests: str | None = None  # those that may be running and could not restart, each with its reason
    runs_guest: bool = True
    worker_answers: bool = False
    queue_failed: bool = False


def refusal(
    outage: Outage,
    cluster: ClusterFacts,
    findings: NodeFindings,
    *,
    device: FenceDevice | None,
    steady_seconds: float,
    config: ClusterConfig,
) -> FenceRefusal | None:
    """Return the first objection. Database, Redis and an API have answered without a gap for `steady_seconds`."""
    missing = len(cluster.outages)
    wait_seconds = config.fence_after_seconds
    limit = config.fence_max_per_hour
    objections = (
        (device is None, FenceReason.NOT_IN_FILE, "FENCE_FILE does not name the node"),
        (device is not None and device.manual, FenceReason.MANUAL, "FENCE_FILE marks the node as manual"),
        (outage.scheduling is Scheduling.CORDONED, FenceReason.CORDONED, "the node is cordoned"),
        (outage.scheduling is Scheduling.DRAINING, FenceReason.DRAINING, "the node is draining"),
        (outage.has_announced_stop, FenceReason.CLEAN_STOP, "the node has announced a clean stop"),
        (outage.has_old_worker, FenceReason.OLD_WORKER, "the node's release cannot announce a clean stop"),
        (outage.has_failed_fencing, FenceReason.FAILED_BEFORE, "an automatic fencing has failed in this outage"),
        (
            missing > 1 and missing * 10 > cluster.nodes,
            FenceReason.TOO_MANY_MISSING,
            f"{missing} of {cluster.nodes} nodes are missing",
        ),
        (
            steady_seconds < wait_seconds,
            FenceReason.SERVICE_GAP,
            f"database, Redis and an API have answered this reconciler for {steady_seconds:.0f} of {wait_seconds} s",
        ),
        (cluster.being_fenced is not None, FenceReason.OTHER_FENCING, f"node {cluster.being_fenced} is being fenced"),
        (
            cluster.being_evacuated is not None,
            FenceReason.OTHER_EVACUATION,
            f"node {cluster.being_evacuated} is being evacuated",
        ),
        (
            cluster.attempts - outage.own_attempts >= limit,
            FenceReason.HOURLY_LIMIT,
            f"the last hour had {cluster.attempts} automatic fencings, and FENCE_MAX_PER_HOUR is {limit}",
        ),
        (
            findings.stuck_guests is not None,
            FenceReason.GUEST_CANNOT_RESTART,
            f"these guests could not restart elsewhere: {findings.stuck_guests}",
        ),
        (not findings.runs_guest, FenceReason.NO_GUEST, "the node runs no guest"),
        (
            findings.worker_answers,
            FenceReason.WORKER_ANSWERS,
            f"the node's worker has answered within {wait_seconds} s",
        ),
        (findings.queue_failed, FenceReason.QUEUE_ERROR, "Redis failed, so the node's worker could not be asked"),
    )
    return next((FenceRefusal(reason, detail) for applies, reason, detail in objections if applies), None)
