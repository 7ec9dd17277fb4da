"""A condition is a trouble that lasts until its cause is removed. All views and notifications show the same list."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Literal, NamedTuple

CASES_MAX: Final = 50  # of one kind; a further condition counts the others
MORE: Final = "_more"  # the key of that condition; no name begins with an underscore
MUTE_SECONDS_MAX: Final = 365 * 86_400


class Severity(StrEnum):
    INFO = "info"
    WARNING = "warning"
    CRITICAL = "critical"

    @property
    def rank(self) -> int:
        return list(Severity).index(self)


class ConditionKind(StrEnum):
    """The values begin the ids, which operators mute and select in alerts. They never change. Causes come first."""

    NODE_MISSING = "node_missing"
    FENCING_FAILED = "fencing_failed"
    FENCING_REFUSED = "fencing_refused"
    EVACUATION_WAITING = "evacuation_waiting"
    GUESTS_UNREACHABLE = "guests_unreachable"
    NODE_OF_GUEST_MISSING = "node_of_guest_missing"
    SYSTEM_DISK_FILLING = "system_disk_filling"
    GALERA_STALLED = "galera_stalled"
    GALERA_MEMBER_LOST = "galera_member_lost"
    GALERA_MEMBER_KILLED = "galera_member_killed"
    DATABASE_SERVER_LOST = "database_server_lost"
    REDIS_SERVER_LOST = "redis_server_lost"
    REDIS_SENTINEL_LOST = "redis_sentinel_lost"
    GALERA_CLOCK_SKEW = "galera_clock_skew"
    CLOCK_SKEW = "clock_skew"
    POOL_OFFLINE = "pool_offline"
    POOL_FILLING = "pool_filling"
    SNAPSHOT_STORE_FILLING = "snapshot_store_filling"
    NODE_IN_ERROR = "node_in_error"
    NODE_IN_QUESTION = "node_in_question"
    NODE_UNDER_PRESSURE = "node_under_pressure"
    NETWORK_BROKEN = "network_broken"
    NODE_FAILED_TWICE = "node_failed_twice"
    NODE_CORDONED = "node_cordoned"
    OPERATIONS_OVERDUE = "operations_overdue"
    DOMAINS_DIFFER = "domains_differ"
    REPLACED_GUEST_RUNS = "replaced_guest_runs"
    GUESTS_CANNOT_LEAVE = "guests_cannot_leave"
    GUESTS_LOST = "guests_lost"
    GUESTS_GONE = "guests_gone"
    TPM_MISSING = "tpm_missing"
    TPM_NOT_COPIED = "tpm_not_copied"
    STARTS_WAITING = "starts_waiting"
    GUEST_HALTED = "guest_halted"
    OPERATION_FAILED = "operation_failed"
    OWN_OPERATION_FAILED = "own_operation_failed"
    DUPLICATE_ADDRESS = "duplicate_address"
    RULES_BROKEN = "rules_broken"
    LIMIT_EXCEEDED = "limit_exceeded"
    LEFTOVER_UNDELETABLE = "leftover_undeletable"
    SNAPSHOT_DAMAGED = "snapshot_damaged"
    SNAPSHOTS_UNVERIFIED = "snapshots_unverified"
    SNAPSHOT_OVERDUE = "snapshot_overdue"
    BACKUP_OVERDUE = "backup_overdue"
    OFFSITE_FAILED = "offsite_failed"
    OFFSITE_OVERDUE = "offsite_overdue"
    CREDENTIAL_EXPIRING = "credential_expiring"
    FENCE_DEVICE_FAILING = "fence_device_failing"
    SECURITY_UPDATES = "security_updates"
    MAINTENANCE_STUCK = "maintenance_stuck"
    RECONCILER_SILENT = "reconciler_silent"
    CANNOT_LOSE_HOST = "cannot_lose_host"
    NOTIFY_FILE_INVALID = "notify_file_invalid"
    TARGET_FAILING = "target_failing"


ObjectType = Literal["cluster", "node", "host", "server", "pool", "instance", "namespace", "target"]


class Traits(NamedTuple):
    object_type: ObjectType
    meaning: str  # for the manual
    alert: str | None = None  # the Prometheus alert that covers it; `FleetCondition` covers all others
    further_alerts: tuple[str, ...] = ()  # for the cases in which that alert does not fire

    @property
    def alerts(self) -> tuple[str, ...]:
        return (self.alert, *self.further_alerts) if self.alert else ()


TRAITS: Final[dict[ConditionKind, Traits]] = {
    ConditionKind.NODE_MISSING: Traits("node", "A node sends no samples, outside a maintenance.", "FleetNodeMissing"),
    ConditionKind.FENCING_FAILED: Traits("node", "A fencing has failed, or was interrupted.", "FleetFencingFailed"),
    ConditionKind.FENCING_REFUSED: Traits(
        "node", "`AUTO_EVACUATE` holds back from a missing node. Info if that is empty, or the reason ends soon."
    ),
    ConditionKind.EVACUATION_WAITING: Traits("node", "Instances of an automatic evacuation wait after three minutes."),
    ConditionKind.GUESTS_UNREACHABLE: Traits("node", "A missing node has instances.", "FleetNodeMissing"),
    ConditionKind.NODE_OF_GUEST_MISSING: Traits("instance", "For tenants only: the instance's node is missing."),
    ConditionKind.SYSTEM_DISK_FILLING: Traits(
        "host",
        "A file system of the system, the database, the backups or the images has under 15% free. Critical under 2%.",
    ),
    ConditionKind.GALERA_STALLED: Traits("server", "A Galera member holds up all writes.", "FleetGaleraStalled"),
    ConditionKind.GALERA_MEMBER_LOST: Traits(
        "server", "A Galera member is down, cut off or behind.", "FleetGaleraMemberLost"
    ),
    ConditionKind.GALERA_MEMBER_KILLED: Traits(
        "server", "A Galera member was killed for a stall, and is back. It ends after a day."
    ),
    ConditionKind.DATABASE_SERVER_LOST: Traits(
        "server",
        "Without Galera: a server is down, or does not replicate.",
        "FleetReplicaDetached",
        ("FleetReplicaNotApplying",),
    ),
    ConditionKind.REDIS_SERVER_LOST: Traits("server", "A Redis server is down, or does not replicate."),
    ConditionKind.REDIS_SENTINEL_LOST: Traits("server", "A Redis sentinel does not answer."),
    ConditionKind.GALERA_CLOCK_SKEW: Traits(
        "server", "A Galera member's clock is over 2 s from the others.", "FleetGaleraClockSkew"
    ),
    ConditionKind.CLOCK_SKEW: Traits(
        "cluster", "The clocks of nodes or control hosts are over 10 s from the ledger's."
    ),
    ConditionKind.POOL_OFFLINE: Traits(
        "pool", "A pool hangs, or is not mounted.", "FleetStoragePoolOffline", ("FleetStorageOffline",)
    ),
    ConditionKind.POOL_FILLING: Traits(
        "pool", "A pool has under 15% free, or Ceph calls it `nearfull`. Critical under 2%, or if it is full."
    ),
    ConditionKind.SNAPSHOT_STORE_FILLING: Traits(
        "cluster", "The snapshot store has under 15% free. Critical under 2%.", "FleetSnapshotStoreFilling"
    ),
    ConditionKind.NODE_IN_ERROR: Traits("node", "A node cannot write to its disk.", "FleetNodeInError"),
    ConditionKind.NODE_IN_QUESTION: Traits(
        "node", "After a restore of the ledger, a node keeps guests from booting.", "FleetNodesInQuestion"
    ),
    ConditionKind.NODE_UNDER_PRESSURE: Traits("node", "A node is short of CPU or memory.", "FleetNodeUnderPressure"),
    ConditionKind.NETWORK_BROKEN: Traits(
        "node",
        "A bridge lacks its uplink, a carrier, filters or NAT, or is restricted and has two names.",
        "FleetNetworkBroken",
    ),
    ConditionKind.NODE_FAILED_TWICE: Traits("node", "`AUTO_RETURN` keeps a node closed after two failures in a week."),
    ConditionKind.NODE_CORDONED: Traits(
        "node", "A node stays cordoned. A warning if fleet has cordoned it and does not open it, or after a week."
    ),
    ConditionKind.OPERATIONS_OVERDUE: Traits(
        "node", "A worker has left due operations untouched for ten minutes.", "FleetOperationsOverdue"
    ),
    ConditionKind.DOMAINS_DIFFER: Traits("node", "The domains of a node differ from the ledger.", "FleetDomainsDiffer"),
    ConditionKind.REPLACED_GUEST_RUNS: Traits("instance", "An adopted guest runs, although an import has replaced it."),
    ConditionKind.GUESTS_CANNOT_LEAVE: Traits(
        "node", "With `AUTO_LEAVE_BROKEN_HOST`: guests stay on a node that has lost their storage or network."
    ),
    ConditionKind.GUESTS_LOST: Traits(
        "node", "Instances stay `lost`, although their node is back or was removed.", "FleetInstancesLost"
    ),
    ConditionKind.GUESTS_GONE: Traits("node", "Instances that had a guest are in `error`, as when its domain is gone."),
    ConditionKind.TPM_MISSING: Traits("node", "Guests cannot start, because the state of their TPM is missing."),
    ConditionKind.TPM_NOT_COPIED: Traits("node", "A node cannot copy the state of a guest's TPM to its pool."),
    ConditionKind.STARTS_WAITING: Traits("node", "Starts or reboots have not ended after ten minutes."),
    ConditionKind.GUEST_HALTED: Traits(
        "instance", "A guest has crashed, panicked or paused, or waits for a pool.", "FleetGuestsHalted"
    ),
    ConditionKind.OPERATION_FAILED: Traits("instance", "An operation that a user requested has failed."),
    ConditionKind.OWN_OPERATION_FAILED: Traits("instance", "An operation that fleet began by itself has failed."),
    ConditionKind.DUPLICATE_ADDRESS: Traits("cluster", "Several instances have one address.", "FleetDuplicateAddress"),
    ConditionKind.RULES_BROKEN: Traits("cluster", "Placement rules do not hold.", "FleetRulesBroken"),
    ConditionKind.LIMIT_EXCEEDED: Traits("namespace", "A namespace is above its quota or its claim."),
    ConditionKind.LEFTOVER_UNDELETABLE: Traits(
        "pool", "A pool has leftovers that fleet could not delete.", "FleetUndeletableLeftovers"
    ),
    ConditionKind.SNAPSHOT_DAMAGED: Traits(
        "namespace", "A damaged or missing file spoils snapshots. Critical if their instance has no good one left."
    ),
    ConditionKind.SNAPSHOTS_UNVERIFIED: Traits("cluster", "Stored snapshots have not been verified for nine days."),
    ConditionKind.SNAPSHOT_OVERDUE: Traits(
        "instance",
        "A scheduled snapshot is missing an hour after its time, or after the end of its policy's window.",
        "FleetSnapshotsOverdue",
    ),
    ConditionKind.BACKUP_OVERDUE: Traits("cluster", "The ledger has had no backup for two days.", "FleetBackupOverdue"),
    ConditionKind.OFFSITE_FAILED: Traits(
        "cluster", "The last off-site run, or its check of the repository, has failed."
    ),
    ConditionKind.OFFSITE_OVERDUE: Traits("cluster", "The newest complete off-site set is over two days old."),
    ConditionKind.CREDENTIAL_EXPIRING: Traits(
        "host",
        "A certificate, an authority or a node token has under 30 days left.",
        "FleetCertificateExpiring",
        ("FleetAuthorityExpiring", "FleetNodeTokenExpiring"),
    ),
    ConditionKind.FENCE_DEVICE_FAILING: Traits("node", "A fence device has failed its daily test, and the repetition."),
    ConditionKind.SECURITY_UPDATES: Traits("cluster", "Security updates wait on nodes or control hosts."),
    ConditionKind.MAINTENANCE_STUCK: Traits(
        "cluster",
        "A maintenance makes no progress, or has finished no node.",
        "FleetMaintenanceStalled",
        ("FleetMaintenanceFinishedNoNode",),
    ),
    ConditionKind.RECONCILER_SILENT: Traits("cluster", "No reconciler has worked for two minutes."),
    ConditionKind.CANNOT_LOSE_HOST: Traits("cluster", "With `AUTO_EVACUATE`: a check of `fleet status` says no."),
    ConditionKind.NOTIFY_FILE_INVALID: Traits("host", "The leading reconciler cannot use a line of `NOTIFY_FILE`."),
    ConditionKind.TARGET_FAILING: Traits("target", "A target of notifications refuses its messages, or is slow."),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """Its texts are plain, with commands in backticks. They name no age, so that they change only with the facts."""

    kind: ConditionKind
    key: str = ""  # tells the conditions of one kind apart
    severity: Severity
    object: str = ""  # the name of its object; for an instance, the uuid
    sentence: str
    next_step: str  # its commands are offered for copying, so it must quote no error and no other free text
    started_at: int | None = None  # None: its finder cannot know, and the first sight of it counts
    is_planned: bool = False  # a maintenance causes it on purpose, so fleet sends no message

    @property
    def id(self) -> str:
        return f"{self.kind}:{self.key}" if self.key else str(self.kind)

    @property
    def object_type(self) -> ObjectType:
        return TRAITS[self.kind].object_type


class Findings(NamedTuple):
    conditions: Sequence[Condition]
    uncertain: Collection[ConditionKind] = ()  # there may be more of these kinds, so an absence ends none


def further_cases(example: Condition, count: int) -> Condition:
    """Return the condition that stands for the cases beyond `CASES_MAX`."""
    return Condition(
        kind=example.kind,
        key=MORE,
        severity=example.severity,
        sentence=f"There are further conditions of the kind {example.kind}: {count}.",
        next_step="They appear once the listed conditions of that kind have ended.",
    )


def most_urgent_first(conditions: Iterable[Condition]) -> list[Condition]:
    """Within a severity, causes come before their effects, as in `ConditionKind`."""
    kinds = list(ConditionKind)
    return sorted(
        conditions,
        key=lambda condition: (
            -condition.severity.rank,
            kinds.index(condition.kind),
            condition.key == MORE,
            condition.key,
        ),
    )


def one_line(text: str) -> str:
    """A user's text must not forge an entry of a message, or steer a terminal."""
    printable = "".join(character if character.isprintable() else " " for character in text)
    return " ".join(printable.split())


def as_sentence(text: str) -> str:
    text = one_line(text)
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}."
