"""Whether a guest's disks are saved."""

from enum import StrEnum
from typing import Final

# A snapshot is a backup for this long, plus the interval of its guest's schedule. A weekly job has a day to spare.
RECENT_DAYS: Final = 8


class PolicyUse(StrEnum):
    """The request field `snapshot_policy`."""

    ON = "on"
    OFF = "off"


class Coverage(StrEnum):
    """In the order of the list: the worst first."""

    UNCOVERED = "uncovered"  # nothing takes its snapshots
    OVERDUE = "overdue"
    WEAKER = "weaker"  # than the cluster's policy, and the admin has not decided on that
    WAITING = "waiting"  # it has no good snapshot that is recent
    COVERED = "covered"
    NO_DISK = "no_disk"


class PolicyException(StrEnum):
    """The state of a tenant's policy, or of a guest's settings, that are weaker than the cluster's policy."""

    UNDECIDED = "undecided"
    ACCEPTED = "accepted"


class Cover(StrEnum):
    """What takes a guest's snapshots, or why nothing does."""

    SCHEDULE = "schedule"
    NAMESPACE_POLICY = "namespace_policy"
    CLUSTER_POLICY = "cluster_policy"
    NO_POLICY = "no_policy"
    POLICY_OFF = "policy_off"
    ADOPTED = "adopted"
    NO_DISK = "no_disk"
