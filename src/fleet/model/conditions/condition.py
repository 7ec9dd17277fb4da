"""A condition is a trouble that lasts until its cause is removed. All views and notifications show the same list."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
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
    NODE_OUTDATED = "node_outdated"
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
    SNAPSHOT_STORE_MISSING = "snapshot_store_missing"
    SNAPSHOT_STORE_FILLING = "snapshot_store_filling"
    NODE_IN_ERROR = "node_in_error"
    LIBVIRT_FAILING = "libvirt_failing"
    WORKER_FAILING = "worker_failing"
    COLLECTOR_FAILED = "collector_failed"
    NODE_IN_QUESTION = "node_in_question"
    MEMORY_OVERPROMISED = "memory_overpromised"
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
    FREEZE_FAILED = "freeze_failed"
    GUESTS_UNSAVED = "guests_unsaved"
    SNAPSHOTS_BELOW_POLICY = "snapshots_below_policy"
    BACKUP_OVERDUE = "backup_overdue"
    OFFSITE_FAILED = "offsite_failed"
    OFFSITE_OVERDUE = "offsite_overdue"
    OFFSITE_DAMAGED = "offsite_damaged"
    REVOCATION_FAILED = "revocation_failed"
    KEYS_SUSPENDED = "keys_suspended"
    IDENTITY_PROVIDER_FAILING = "identity_provider_failing"
    CREDENTIAL_EXPIRING = "credential_expiring"
    FENCE_DEVICE_FAILING = "fence_device_failing"
    SECURITY_UPDATES = "security_updates"
    MAINTENANCE_STUCK = "maintenance_stuck"
    RECONCILER_SILENT = "reconciler_silent"
    CANNOT_LOSE_HOST = "cannot_lose_host"
    FLAPPING = "flapping"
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
    ConditionKind.NODE_MISSING: Traits(
        "node", "A node that is not in maintenance sends no measurements.", "FleetNodeMissing"
    ),
    ConditionKind.NODE_OUTDATED: Traits(
        "node",
        "A node calls the API with another release, so it gets no work. Critical if its guests have restarted "
        "elsewhere.",
    ),
    ConditionKind.FENCING_FAILED: Traits(
        "node", "An attempt to fence a node has failed, or was interrupted.", "FleetFencingFailed"
    ),
    ConditionKind.FENCING_REFUSED: Traits(
        "node",
        "Despite `AUTO_EVACUATE`, fleet does not fence a missing node. Only `info` if the node has no instances, is "
        "already blocked in Ceph, or the obstacle should soon pass.",
    ),
    ConditionKind.EVACUATION_WAITING: Traits(
        "node", "Three minutes into an automatic evacuation, some instances still wait to restart."
    ),
    ConditionKind.GUESTS_UNREACHABLE: Traits("node", "A missing node has instances.", "FleetNodeMissing"),
    ConditionKind.NODE_OF_GUEST_MISSING: Traits("instance", "For tenants only: the instance's node is missing."),
    ConditionKind.SYSTEM_DISK_FILLING: Traits(
        "host",
        "A file system that holds the operating system, database, backups or images has under 15% free. Critical "
        "under 2%.",
    ),
    ConditionKind.GALERA_STALLED: Traits("server", "A Galera member blocks all writes.", "FleetGaleraStalled"),
    ConditionKind.GALERA_MEMBER_LOST: Traits(
        "server", "A Galera member is down, disconnected or lagging.", "FleetGaleraMemberLost"
    ),
    ConditionKind.GALERA_MEMBER_KILLED: Traits(
        "server",
        "The watchdog killed a Galera member that blocked all writes, and the member is back. Listed for a day.",
    ),
    ConditionKind.DATABASE_SERVER_LOST: Traits(
        "server",
        "Without Galera: a MariaDB server is down, or does not replicate.",
        "FleetReplicaDetached",
        ("FleetReplicaNotApplying",),
    ),
    ConditionKind.REDIS_SERVER_LOST: Traits("server", "A Redis server is down, or does not replicate."),
    ConditionKind.REDIS_SENTINEL_LOST: Traits("server", "A Redis sentinel does not answer."),
    ConditionKind.GALERA_CLOCK_SKEW: Traits(
        "server", "A Galera member's clock differs from the other members' clocks by over 2 s.", "FleetGaleraClockSkew"
    ),
    ConditionKind.CLOCK_SKEW: Traits(
        "cluster", "The clocks of nodes or control hosts differ from the database's clock by over 10 s."
    ),
    ConditionKind.POOL_OFFLINE: Traits(
        "pool", "A storage pool hangs, or is not mounted.", "FleetStoragePoolOffline", ("FleetStorageOffline",)
    ),
    ConditionKind.POOL_FILLING: Traits(
        "pool", "A pool has under 15% free, or Ceph calls it `nearfull`. Critical under 2%, or if it is full."
    ),
    ConditionKind.SNAPSHOT_STORE_MISSING: Traits(
        "cluster",
        "Scheduled snapshots wait, because the control hosts cannot use `SNAPSHOTS_PATH`, or do not share it. "
        "Critical after three days.",
    ),
    ConditionKind.SNAPSHOT_STORE_FILLING: Traits(
        "cluster", "The snapshot store has under 15% free. Critical under 2%.", "FleetSnapshotStoreFilling"
    ),
    ConditionKind.NODE_IN_ERROR: Traits("node", "A node cannot write to its disk.", "FleetNodeInError"),
    ConditionKind.LIBVIRT_FAILING: Traits("node", "A node sends measurements, but its libvirt hangs or is down."),
    ConditionKind.WORKER_FAILING: Traits(
        "node", "A node sends measurements, but its `sf-worker` has hung or been down for two minutes."
    ),
    ConditionKind.COLLECTOR_FAILED: Traits(
        "node", "A node could not measure a part of its last sample, such as its GPUs or its memory."
    ),
    ConditionKind.NODE_IN_QUESTION: Traits(
        "node",
        "After a database restore, guests cannot start, because this node may have other copies of them.",
        "FleetNodesInQuestion",
    ),
    ConditionKind.MEMORY_OVERPROMISED: Traits(
        "node", "A node's instances have more memory than its physical memory, its swap and KSM's savings together."
    ),
    ConditionKind.NODE_UNDER_PRESSURE: Traits("node", "A node is short of CPU or memory.", "FleetNodeUnderPressure"),
    ConditionKind.NETWORK_BROKEN: Traits(
        "node",
        "A bridge lacks its uplink, carrier, address filters or NAT rules, or a second name bypasses its restrictions.",
        "FleetNetworkBroken",
    ),
    ConditionKind.NODE_FAILED_TWICE: Traits(
        "node", "A node has failed twice in a week, so `AUTO_RETURN` leaves it cordoned."
    ),
    ConditionKind.NODE_CORDONED: Traits(
        "node",
        "A node is cordoned. The severity is `warning` after a week, if fleet cordoned the node and will not "
        "uncordon it, or if a maintenance has skipped the node or has ended without opening it.",
    ),
    ConditionKind.OPERATIONS_OVERDUE: Traits(
        "node",
        "A node's `sf-worker` has not started operations that have been due for ten minutes.",
        "FleetOperationsOverdue",
    ),
    ConditionKind.DOMAINS_DIFFER: Traits(
        "node", "A node's libvirt domains differ from what the database records.", "FleetDomainsDiffer"
    ),
    ConditionKind.REPLACED_GUEST_RUNS: Traits("instance", "An adopted guest runs, although an import has replaced it."),
    ConditionKind.GUESTS_CANNOT_LEAVE: Traits(
        "node", "With `AUTO_LEAVE_BROKEN_HOST`: guests stay on a node that has lost their storage or network."
    ),
    ConditionKind.GUESTS_LOST: Traits(
        "node", "Instances stay `lost`, although their node is back or was removed.", "FleetInstancesLost"
    ),
    ConditionKind.GUESTS_GONE: Traits(
        "node", "Instances that once had a guest are in `error`, for example because the libvirt domain is gone."
    ),
    ConditionKind.TPM_MISSING: Traits("node", "Guests cannot start, because the state of their TPM is missing."),
    ConditionKind.TPM_NOT_COPIED: Traits(
        "node", "A node cannot copy the state of a guest's TPM to the guest's storage pool."
    ),
    ConditionKind.STARTS_WAITING: Traits("node", "Starts or reboots of guests have not completed after ten minutes."),
    ConditionKind.GUEST_HALTED: Traits(
        "instance",
        "A guest has crashed, panicked or paused, or waits for a full or offline storage pool.",
        "FleetGuestsHalted",
    ),
    ConditionKind.OPERATION_FAILED: Traits("instance", "An operation that a user requested has failed."),
    ConditionKind.OWN_OPERATION_FAILED: Traits("instance", "An operation that fleet began by itself has failed."),
    ConditionKind.DUPLICATE_ADDRESS: Traits(
        "cluster", "Several instances have the same IP or MAC address.", "FleetDuplicateAddress"
    ),
    ConditionKind.RULES_BROKEN: Traits("cluster", "Some instances break their placement rules.", "FleetRulesBroken"),
    ConditionKind.LIMIT_EXCEEDED: Traits("namespace", "A namespace is above its quota or its claim."),
    ConditionKind.LEFTOVER_UNDELETABLE: Traits(
        "pool", "A storage pool has leftover disks or files that fleet could not delete.", "FleetUndeletableLeftovers"
    ),
    ConditionKind.SNAPSHOT_DAMAGED: Traits(
        "namespace", "Snapshots have a damaged or missing file. Critical if their instance has no intact snapshot left."
    ),
    ConditionKind.SNAPSHOTS_UNVERIFIED: Traits("cluster", "Stored snapshots have not been verified for nine days."),
    ConditionKind.SNAPSHOT_OVERDUE: Traits(
        "instance",
        "A scheduled snapshot is still missing an hour after it was due, or an hour after its policy's time window "
        "closed. Critical after three days.",
        "FleetSnapshotsOverdue",
        ("FleetSnapshotsFailing",),
    ),
    ConditionKind.FREEZE_FAILED: Traits(
        "instance", "The guest's agent has failed to freeze the file systems for its newest snapshot."
    ),
    ConditionKind.GUESTS_UNSAVED: Traits(
        "cluster",
        "Guests that are older than a day have no good snapshot from the last eight days plus their schedule's "
        "interval, and the admin has not taken them out.",
    ),
    ConditionKind.SNAPSHOTS_BELOW_POLICY: Traits(
        "cluster",
        "A tenant's snapshot policy, or the snapshot settings of its guest, are weaker than the cluster's policy, and "
        "the admin has neither accepted nor ended that.",
    ),
    ConditionKind.BACKUP_OVERDUE: Traits(
        "cluster",
        "The database has had no backup for two days. Critical after three.",
        "FleetBackupOverdue",
        ("FleetBackupFailing",),
    ),
    ConditionKind.OFFSITE_FAILED: Traits(
        "cluster",
        "The last off-site backup, or its check of the restic repository, has failed. Critical after three days.",
    ),
    ConditionKind.OFFSITE_OVERDUE: Traits(
        "cluster", "The newest complete off-site backup is over two days old. Critical after three."
    ),
    ConditionKind.OFFSITE_DAMAGED: Traits(
        "cluster", "The last off-site run found that the restic repository had lost data, or a damaged set remains."
    ),
    ConditionKind.REVOCATION_FAILED: Traits("node", "A hypervisor has failed to revoke a removed host's certificates."),
    ConditionKind.KEYS_SUSPENDED: Traits(
        "cluster", "A restore of the database has suspended users' keys, and the admin has not confirmed them."
    ),
    ConditionKind.IDENTITY_PROVIDER_FAILING: Traits(
        "cluster", "The identity provider cannot be reached, refuses fleet's client, or sends unusable answers."
    ),
    ConditionKind.CREDENTIAL_EXPIRING: Traits(
        "host",
        "A certificate, a certificate authority or a node token expires within 30 days. Critical within 7 days.",
        "FleetCertificateExpiring",
        ("FleetCertificateExpiringSoon", "FleetAuthorityExpiring", "FleetNodeTokenExpiring"),
    ),
    ConditionKind.FENCE_DEVICE_FAILING: Traits("node", "A fence device has failed its daily test, and also the retry."),
    ConditionKind.SECURITY_UPDATES: Traits("cluster", "Nodes or control hosts have security updates to install."),
    ConditionKind.MAINTENANCE_STUCK: Traits(
        "cluster",
        "A maintenance makes no progress, or has ended without completing any node.",
        "FleetMaintenanceStalled",
        ("FleetMaintenanceFinishedNoNode",),
    ),
    ConditionKind.RECONCILER_SILENT: Traits("cluster", "No reconciler has worked for two minutes."),
    ConditionKind.CANNOT_LOSE_HOST: Traits(
        "cluster",
        "With `AUTO_EVACUATE`: `fleet status` finds that the fleet would not recover from the loss of a host.",
    ),
    ConditionKind.FLAPPING: Traits(
        "cluster",
        "Another condition [comes and goes](#start-and-end). Its id is the key, and its object is the object.",
    ),
    ConditionKind.NOTIFY_FILE_INVALID: Traits(
        "host", "The leading reconciler's `NOTIFY_FILE` has a line that `fleet config check` refuses."
    ),
    ConditionKind.TARGET_FAILING: Traits("target", "A notification target refuses fleet's messages, or is slow."),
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
    unlisted_count: int = field(default=0, compare=False)  # only for the key `MORE`; the ledger does not keep it

    @property
    def id(self) -> str:
        return f"{self.kind}:{self.key}" if self.key else str(self.kind)

    @property
    def object_type(self) -> ObjectType:
        if self.kind is ConditionKind.FLAPPING and self.key != MORE:
            return TRAITS[ConditionKind(self.key.partition(":")[0])].object_type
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
        unlisted_count=count,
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
