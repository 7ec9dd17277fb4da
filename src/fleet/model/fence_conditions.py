"""When the reconciler must not fence a missing node by itself."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from fleet.model.cluster_config import ClusterConfig
from fleet.model.fence_devices import FenceDevice
from fleet.model.fencing import FenceAction, Fencing, FencingState, Power
from fleet.model.node import Scheduling
from fleet.model.recovery_pace import FAST, NORMAL, missing_after_seconds

ATTEMPTS_MAX: Final = 3
ATTEMPTS_WHILE_OFF_MAX: Final = 6  # in all, if the node reads as off by then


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
    OWN_HOST = "own_host"
    NEEDED_SERVER = "needed_server"
    GUEST_CANNOT_RESTART = "guest_cannot_restart"
    NO_GUEST = "no_guest"
    WORKER_ANSWERS = "worker_answers"
    QUEUE_ERROR = "queue_error"
    DISABLED = "disabled"  # this and the next occur only in the forecast
    UNKNOWN = "unknown"


class FenceRefusal(NamedTuple):
    reason: FenceReason
    detail: str


OWN_HOST: Final = FenceRefusal(FenceReason.OWN_HOST, "the leading reconciler runs there, and no other one takes over")


@dataclass(frozen=True, slots=True, kw_only=True)
class Outage:
    """A missing node that is neither evacuated nor in maintenance. Its outage began with its last sample."""

    node_id: int
    name: str
    scheduling: Scheduling  # as an operator has chosen it
    sample_at: int
    read_at: int
    has_announced_stop: bool
    has_old_worker: bool  # compat(0.1.0): its daemons cannot announce a stop
    heard_at: int  # the last sign of its worker while it was missing or fenced, or 0
    holds_lease: bool  # on an operation
    fencings: Sequence[Fencing]  # those that ended as done or failed in this outage, oldest first
    own_attempts: int  # the part of `ClusterFacts.attempts` that was made in this outage
    reported: Sequence[str] = ()  # the reasons that have an event already
    silence_metric: int | None = None  # of its last sample

    def is_due(self, config: ClusterConfig) -> bool:
        seconds = missing_after_seconds(self.silence_metric, config.node_metrics_max_age_seconds)
        seconds += config.fence_after_seconds
        return config.auto_evacuate and self.read_at - self.sample_at >= seconds * 1_000_000

    @property
    def is_proven_off(self) -> bool:
        """Whether a fencing has cut the power, with no sign of life since."""
        for fencing in reversed(self.fencings):
            if _has_cut_power(fencing):
                return self.heard_at < (fencing.finished_at or 0) and not self.holds_lease
            if fencing.power is Power.ON or _is_contradicted(fencing):
                return False
        return False

    @property
    def failures(self) -> list[Fencing]:
        """The failed automatic attempts, and any contradicted result. A successful fencing begins the count anew."""
        failed: list[Fencing] = []
        for fencing in self.fencings:
            if _has_cut_power(fencing):
                failed.clear()
            elif _is_contradicted(fencing) or (fencing.automatic and fencing.state is FencingState.FAILED):
                failed.append(fencing)
        return failed

    def awaits_retry(self, config: ClusterConfig) -> bool:
        pause_us = config.pace.retry_seconds * 1_000_000
        return any(self.read_at - (failed.finished_at or 0) < pause_us for failed in self.failures)

    def steady_seconds_needed(self, steady_seconds: float, config: ClusterConfig) -> int:
        """Return for how long the services must have answered.

        The fast pace's wait suits a failover. After a longer gap, such as a power cut of all hosts, the node may still
        be booting. So the wait grows with the part of its silence that this reconciler has not watched.
        """
        if config.pace is not FAST:
            return config.fence_after_seconds
        unwatched_seconds = round((self.read_at - self.sample_at) / 1e6 - steady_seconds)
        grace_seconds = min(unwatched_seconds - FAST.fence_after_seconds, NORMAL.fence_after_seconds)
        return max(config.fence_after_seconds, grace_seconds)


def _has_cut_power(fencing: Fencing) -> bool:
    return fencing.action is FenceAction.OFF and fencing.state is FencingState.DONE


def _is_contradicted(fencing: Fencing) -> bool:
    """The node lived although it read as off, so its device may be that of another machine."""
    return fencing.state is FencingState.FAILED and fencing.power is Power.OFF


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    nodes: int  # without those that are evacuated, or missing in a maintenance
    outages: Sequence[Outage]
    attempts: int  # automatic fencings of the last hour; those of one outage count once
    being_fenced: str | None  # the node of another fencing
    being_evacuated: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFindings:
    """What takes seconds to find out. The defaults raise no objection, for a first look without these."""

    stuck_guests: str | None = None  # those that may be running and could not restart, each with its reason
    runs_guest: bool = True
    has_instances: bool = True
    worker_answers: bool = False
    queue_failed: bool = False
    needed_server: str | None = None  # why the control plane would stop without the node's host


def lasting_refusal(
    device: FenceDevice | None, scheduling: Scheduling, *, has_old_worker: bool, is_proven_off: bool = False
) -> FenceRefusal | None:
    """Return the first objection that is known before an outage, apart from the guests."""
    if device is None:
        return FenceRefusal(FenceReason.NOT_IN_FILE, "FENCE_FILE does not name the node")
    if device.manual and not is_proven_off:
        return FenceRefusal(FenceReason.MANUAL, "FENCE_FILE marks the node as manual")
    if scheduling is Scheduling.CORDONED:
        return FenceRefusal(FenceReason.CORDONED, "the node is cordoned")
    if scheduling is Scheduling.DRAINING:
        return FenceRefusal(FenceReason.DRAINING, "the node is draining")
    if has_old_worker:
        return FenceRefusal(FenceReason.OLD_WORKER, "the node's release cannot announce a clean stop")
    return None


def are_too_many_missing(missing: int, nodes: int) -> bool:
    return missing > 1 and missing * 10 > nodes


def cannot_restart(guests: str) -> FenceRefusal:
    return FenceRefusal(FenceReason.GUEST_CANNOT_RESTART, f"these guests could not restart elsewhere: {guests}")


def refusal(
    outage: Outage,
    cluster: ClusterFacts,
    findings: NodeFindings,
    *,
    device: FenceDevice | None,
    steady_seconds: float,
    config: ClusterConfig,
    is_off: bool = False,
    is_own_host: bool = False,
) -> FenceRefusal | None:
    """Return the first objection. Database, Redis and an API have answered without a gap for `steady_seconds`.

    If the node `is_off` already, a fencing harms no guest.
    """
    lasting = lasting_refusal(
        device, outage.scheduling, has_old_worker=outage.has_old_worker, is_proven_off=outage.is_proven_off
    )
    if lasting:
        return lasting
    failures = outage.failures
    missing = len(cluster.outages)
    wait_seconds = config.fence_after_seconds
    steady_needed = outage.steady_seconds_needed(steady_seconds, config)
    limit = config.fence_max_per_hour
    objections = (
        (outage.has_announced_stop, FenceReason.CLEAN_STOP, "the node has announced a clean stop"),
        (is_own_host, *OWN_HOST),
        (
            any(_is_contradicted(failed) for failed in failures),
            FenceReason.FAILED_BEFORE,
            "a fencing or a check has failed although the node read as off",
        ),
        (
            len(failures) >= (ATTEMPTS_WHILE_OFF_MAX if is_off else ATTEMPTS_MAX),
            FenceReason.FAILED_BEFORE,
            f"{len(failures)} automatic attempts have failed in this outage",
        ),
        (
            are_too_many_missing(missing, cluster.nodes),
            FenceReason.TOO_MANY_MISSING,
            f"{missing} of {cluster.nodes} nodes are missing",
        ),
        (
            steady_seconds < steady_needed,
            FenceReason.SERVICE_GAP,
            f"database, Redis and an API have answered this reconciler for {steady_seconds:.0f} of {steady_needed} s",
        ),
        (cluster.being_fenced is not None, FenceReason.OTHER_FENCING, f"node {cluster.being_fenced} is being fenced"),
        (
            cluster.being_evacuated is not None,
            FenceReason.OTHER_EVACUATION,
            f"node {cluster.being_evacuated} is being evacuated",
        ),
        (
            cluster.attempts - outage.own_attempts >= limit and not outage.is_proven_off,
            FenceReason.HOURLY_LIMIT,
            f"the last hour had {cluster.attempts} automatic fencings, and FENCE_MAX_PER_HOUR is {limit}",
        ),
        (findings.needed_server is not None, FenceReason.NEEDED_SERVER, findings.needed_server or ""),
        (findings.stuck_guests is not None and not is_off, *cannot_restart(findings.stuck_guests or "")),
        (
            not (findings.has_instances if is_off else findings.runs_guest),
            FenceReason.NO_GUEST,
            "the node runs no guest",
        ),
        (
            findings.worker_answers or outage.read_at - outage.heard_at < wait_seconds * 1_000_000,
            FenceReason.WORKER_ANSWERS,
            f"the node's worker has answered within {wait_seconds} s",
        ),
        (findings.queue_failed, FenceReason.QUEUE_ERROR, "Redis failed, so the node's worker could not be asked"),
    )
    return next((FenceRefusal(reason, detail) for applies, reason, detail in objections if applies), None)
