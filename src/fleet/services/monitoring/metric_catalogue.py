"""Names, labels and units of the metrics that describe the fleet. The names are API: operators alert on them."""

from typing import NamedTuple

from fleet.ledger.capacity import admission, payer, release
from fleet.ledger.checks import observed_domains, reconcile, reconcile_history
from fleet.ledger.nodes import samples
from fleet.services.access import failed_logins
from fleet.services.operations.creation import wait_queue
from fleet.services.scheduling import placed_event, walk_events


class GaugeSpec(NamedTuple):
    name: str
    meaning: str
    unit: str
    labels: tuple[str, ...] = ()


class CounterSpec(NamedTuple):
    """Counts the stored events with these messages. The series is `name_total`."""

    name: str
    meaning: str
    unit: str
    messages: tuple[str, ...]


CAPACITY = "scheduler_capacity_"
YES = "1 or 0"
_AMOUNT = "by dimension"
_NODE = ("node",)
_DIMENSION = ("dimension",)
_CLAIM = ("namespace", "dimension")

GAUGES = (
    GaugeSpec(CAPACITY + "node_limit", "The node's capacity limit; +Inf is unlimited.", _AMOUNT, ("node", "dimension")),
    GaugeSpec(CAPACITY + "node_used", "Capacity allocated to the node's instances.", _AMOUNT, ("node", "dimension")),
    GaugeSpec(CAPACITY + "node_expected_demand", "CPU load still expected from recently placed guests.", "load", _NODE),
    GaugeSpec(CAPACITY + "node_cpu_load_1", "One-minute load average, as last reported.", "load", _NODE),
    GaugeSpec(CAPACITY + "node_cpu_schedulable", "CPU threads available to instances.", "threads", _NODE),
    GaugeSpec(CAPACITY + "node_counted", "Whether the cluster's totals include the node.", YES, _NODE),
    GaugeSpec("node_sleepy_memory_mb", "Memory of instances that sleep when idle.", "MiB", _NODE),
    GaugeSpec("node_wake_risk_mb", "Memory shortfall if all sleepy instances wake at once.", "MiB", _NODE),
    GaugeSpec(
        "node_memory_shortfall_mb",
        "Memory allocated to instances beyond the sum of physical memory, swap and KSM's savings.",
        "MiB",
        _NODE,
    ),
    GaugeSpec(
        "node_domain_differences",
        "Unresolved differences between the node's libvirt domains and the database.",
        "domains",
        _NODE,
    ),
    GaugeSpec(
        "node_sample_age_seconds", "Age of the node's last measurements, by the database's clock.", "seconds", _NODE
    ),
    GaugeSpec("node_resource_health", "0 while the node's state is `error`, else 1.", YES, _NODE),
    GaugeSpec("node_failing", "1 while placement tries the node last because creates fail on it.", YES, _NODE),
    GaugeSpec(
        "node_under_pressure",
        "1 while the node is short of the resource in `cause`: CPU or memory.",
        YES,
        ("node", "cause"),
    ),
    GaugeSpec("node_cpu_capacity", "CPU threads that guests without dedicated cores share.", "threads", _NODE),
    GaugeSpec("node_cpu_busy", "How many of the shared CPU threads are busy, with any process.", "threads", _NODE),
    GaugeSpec("node_guests_cpu_use", "CPU use of the guests without dedicated cores.", "threads", _NODE),
    GaugeSpec(
        "node_guests_cpu_wait",
        "Mean number of threads waiting for a host CPU, in guests without dedicated cores.",
        "threads",
        _NODE,
    ),
    GaugeSpec("node_pressure_cpu", "Share of time in which some process waited for CPU (PSI).", "fraction", _NODE),
    GaugeSpec(
        "node_pressure_memory", "Share of time in which some process waited for memory (PSI).", "fraction", _NODE
    ),
    GaugeSpec("node_pressure_io", "Share of time in which some process waited for I/O (PSI).", "fraction", _NODE),
    GaugeSpec("node_swap_in_bytes_per_second", "Rate at which the host swaps in.", "bytes per second", _NODE),
    GaugeSpec("node_oom_kills", "Processes that the OOM killer has killed since the host booted.", "processes", _NODE),
    GaugeSpec("node_emulated", "1 if the node has no KVM, and so emulates its guests.", YES, _NODE),
    GaugeSpec("node_storage_offline", "1 while the node's storage hangs or is not mounted.", YES, _NODE),
    GaugeSpec(
        "node_network_broken",
        "1 while a bridge lacks its uplink or carrier, filters or NAT are lost, or a restricted bridge has two names.",
        YES,
        _NODE,
    ),
    GaugeSpec(
        "node_undeletable_leftovers",
        "1 while a pool of the node has a disk or file that fleet could not delete.",
        YES,
        _NODE,
    ),
    GaugeSpec(
        "node_in_maintenance", "1 while a maintenance has the node in the state `ready` or `returning`.", YES, _NODE
    ),
    GaugeSpec(
        "node_storage_pool_offline",
        "1 while this storage pool (other than `default`) is offline.",
        YES,
        ("node", "pool"),
    ),
    GaugeSpec(
        "node_fencing_failed", "1 after a failed fencing, until the node is fenced, evacuated or back.", YES, _NODE
    ),
    GaugeSpec("node_not_recoverable", "1 if AUTO_EVACUATE would not recover the node.", YES, ("node", "reason")),
    GaugeSpec(
        "node_certificate_expiry_timestamp_seconds",
        "Earliest expiry among the node's certificates. Pre-issued renewals extend it, unless the node has failed to "
        "switch to them in time.",
        "seconds since 1970",
        _NODE,
    ),
    GaugeSpec("node_token_expiry_timestamp_seconds", "Expiry of the node's token.", "seconds since 1970", _NODE),
    GaugeSpec("node_state", "1 for the node's current state.", YES, ("node", "state")),
    GaugeSpec(
        "node_scheduling", "1 for the node's current scheduling state, such as `cordoned`.", YES, ("node", "scheduling")
    ),
    GaugeSpec(
        CAPACITY + "cluster_total",
        "Sum of the limits of the nodes that count in the totals; +Inf is unlimited.",
        _AMOUNT,
        _DIMENSION,
    ),
    GaugeSpec(CAPACITY + "cluster_claimed", "Capacity reserved by claims.", _AMOUNT, _DIMENSION),
    GaugeSpec(CAPACITY + "cluster_unclaimed_used", "Capacity used by namespaces without a claim.", _AMOUNT, _DIMENSION),
    GaugeSpec(CAPACITY + "cluster_overage", "Capacity that namespaces use beyond their claims.", _AMOUNT, _DIMENSION),
    GaugeSpec(
        CAPACITY + "cluster_reserve_headroom",
        "Free capacity minus the failure reserve that `SURVIVE=node` needs, even if that setting is off. Negative if "
        "too little is free.",
        _AMOUNT,
        _DIMENSION,
    ),
    GaugeSpec(CAPACITY + "cluster_counted_nodes", "Nodes included in the totals.", "nodes"),
    GaugeSpec(
        CAPACITY + "quota_limit", "The namespace's quota. Only the first 1000 quotas have series.", _AMOUNT, _CLAIM
    ),
    GaugeSpec(CAPACITY + "quota_used", "How much of its quota the namespace uses.", _AMOUNT, _CLAIM),
    GaugeSpec(
        CAPACITY + "claims",
        "Active claims. At most 1000 claims have their own series, exceeded claims first.",
        "claims",
    ),
    GaugeSpec(
        CAPACITY + "claim_limit",
        "What the namespace's claim reserves or, for resources such as GPUs, allows.",
        _AMOUNT,
        _CLAIM,
    ),
    GaugeSpec(CAPACITY + "claim_used", "How much of its claim the namespace uses.", _AMOUNT, _CLAIM),
    GaugeSpec(
        CAPACITY + "claim_expires_seconds",
        "Time until the claim expires; negative once expired; absent if it never expires.",
        "seconds",
        ("namespace",),
    ),
    GaugeSpec(
        CAPACITY + "last_success_timestamp_seconds",
        "When the reconciler last completed a check of the capacity counters.",
        "seconds since 1970",
    ),
    GaugeSpec(
        CAPACITY + "last_success_age_seconds",
        "Time since the last successful check of the capacity counters.",
        "seconds",
    ),
    GaugeSpec(
        CAPACITY + "last_duration_seconds", "Duration of the last successful check of the capacity counters.", "seconds"
    ),
    GaugeSpec(CAPACITY + "last_corrections", "Capacity counters that the last successful check corrected.", "counters"),
    GaugeSpec("scheduler_instances", "Instances that are not deleted.", "instances", ("state",)),
    GaugeSpec(
        "scheduler_broken_constraints",
        "Broken placement constraints (see `fleet rules check`), as the reconciler last counted them.",
        "constraints",
    ),
    GaugeSpec(
        "scheduler_nodes_in_question",
        "Nodes that may have second copies of guests after a database restore, which keeps those guests from starting.",
        "nodes",
    ),
    GaugeSpec("scheduler_duplicate_addresses", "IP and MAC addresses that several instances have.", "addresses"),
    GaugeSpec(
        "scheduler_guests_halted",
        "Guests that have panicked, are paused, are stopped with an error, or use a pool that is offline or full.",
        "instances",
        ("namespace",),
    ),
    GaugeSpec(
        "fleet_condition",
        "1 for each condition. `has_alert`: its kind has its own alert. `is_quiet`: it is muted, or an expected "
        "effect of a maintenance.",
        YES,
        ("id", "kind", "object", "severity", "has_alert", "is_quiet"),
    ),
    GaugeSpec(
        "scheduler_maintenance_trouble",
        "1 while the latest maintenance needs attention: `stalled` or `no_node_finished`.",
        YES,
        ("cause",),
    ),
    GaugeSpec(
        "scheduler_snapshots_overdue",
        "Instances whose scheduled snapshot is over an hour late.",
        "instances",
        ("namespace",),
    ),
    GaugeSpec("scheduler_snapshot_bytes", "Size of the complete snapshots.", "bytes", ("namespace",)),
    GaugeSpec(
        "fleet_certificate_expiry_timestamp_seconds",
        "Earliest expiry among the host's certificates. Pre-issued renewals extend it, unless a server has failed to "
        "switch to them in time.",
        "seconds since 1970",
        ("host",),
    ),
    GaugeSpec(
        "fleet_authority_expiry_timestamp_seconds",
        "Earliest expiry among the hosts' certificate authorities.",
        "seconds since 1970",
    ),
    GaugeSpec(
        "fleet_backup_age_seconds",
        "Age of the last database backup, or of the database if it has no backup.",
        "seconds",
    ),
    GaugeSpec("scheduler_snapshot_store_free_bytes", "Space for more snapshots, by control host.", "bytes", ("host",)),
    GaugeSpec(
        "scheduler_snapshot_store_size_bytes",
        "The store's free space plus the size of the complete snapshots.",
        "bytes",
        ("host",),
    ),
    GaugeSpec(
        "scheduler_task_moves",
        "Instance moves that belong to running tasks, such as drains.",
        "moves",
        ("kind", "state"),
    ),
    GaugeSpec("scheduler_operations", "Unfinished and failed operations.", "operations", ("kind", "state")),
    GaugeSpec(
        "scheduler_operations_oldest_pending_age_seconds",
        "Age of the oldest unfinished operation.",
        "seconds",
        ("kind",),
    ),
    GaugeSpec(
        "scheduler_operations_overdue_seconds",
        "Longest time that a pending operation has been overdue.",
        "seconds",
        ("kind",),
    ),
)

# After `guest_`, a name is that of a figure of `GuestLoad`. Prometheus has its own use for the label `instance`.
_GUEST = ("namespace", "guest", "uuid", "node")
_RATE = "bytes per second"
GUEST_GAUGES = (
    GaugeSpec("guest_cpus", "The guest's vCPUs.", "vCPUs", _GUEST),
    GaugeSpec("guest_cpu_use", "Host CPU threads that the guest keeps busy.", "threads", _GUEST),
    GaugeSpec(
        "guest_cpu_wait", "Mean number of the guest's vCPUs that wait for a host CPU (steal time).", "threads", _GUEST
    ),
    GaugeSpec("guest_memory_mb", "The guest's memory that is resident on the host.", "MiB", _GUEST),
    GaugeSpec("guest_disk_read_bytes_per_second", "Reads from all the guest's disks.", _RATE, _GUEST),
    GaugeSpec("guest_disk_write_bytes_per_second", "Writes to all the guest's disks.", _RATE, _GUEST),
    GaugeSpec("guest_network_in_bytes_per_second", "Traffic to all the guest's interfaces.", _RATE, _GUEST),
    GaugeSpec("guest_network_out_bytes_per_second", "Traffic from all the guest's interfaces.", _RATE, _GUEST),
)
GUESTS_TRUNCATED = GaugeSpec("fleet_guest_series_truncated", "Whether METRICS_GUESTS_MAX leaves guests out.", YES)

_SERVER = ("server",)
SERVER_UP = GaugeSpec("fleet_database_server_up", "Whether the server answered.", YES, _SERVER)
SEMI_SYNC = GaugeSpec("fleet_database_semi_sync", "Whether the primary's commits wait for a replica.", YES, _SERVER)
APPLYING = GaugeSpec("fleet_database_replica_applying", "Whether the replica's SQL thread runs.", YES, _SERVER)
FOLLOWING = GaugeSpec(
    "fleet_database_replica_following", "Whether the replica receives and applies the primary's changes.", YES, _SERVER
)
SERVING = GaugeSpec(
    "fleet_galera_member_serving", "Whether the member is in Galera's majority and up to date.", YES, _SERVER
)
CLUSTER_SIZE = GaugeSpec(
    "fleet_galera_cluster_size", "The members that this member sees, including itself.", "members", _SERVER
)
PAUSED = GaugeSpec("fleet_galera_writes_paused", "Whether flow control blocks the member's writes.", YES, _SERVER)
STALLING = GaugeSpec("fleet_galera_member_stalling", "Whether this member has requested flow control.", YES, _SERVER)
CLOCK_SKEW = GaugeSpec(
    "fleet_galera_clock_skew_seconds",
    "How far the member's clock is from the median of the members' clocks.",
    "seconds",
    _SERVER,
)
REPLICATION_GAUGES = (SERVER_UP, SEMI_SYNC, APPLYING, FOLLOWING, SERVING, CLUSTER_SIZE, PAUSED, STALLING, CLOCK_SKEW)

COUNTERS = (
    CounterSpec(
        CAPACITY + "passes",
        "Successful passes (the reconciler's checks of the capacity counters).",
        "passes",
        (reconcile_history.ENDED,),
    ),
    CounterSpec(
        CAPACITY + "pass_failures", "Failed checks of the capacity counters.", "passes", (reconcile_history.FAILED,)
    ),
    CounterSpec(
        CAPACITY + "corrections",
        "Wrong capacity counters that the reconciler corrected.",
        "counters",
        (reconcile.CORRECTED,),
    ),
    CounterSpec(
        CAPACITY + "clamps",
        "Capacity counters that a release would have taken below zero.",
        "counters",
        (release.CLAMPED,),
    ),
    CounterSpec(
        CAPACITY + "demand_waivers",
        "Placements that ignored the target CPU load, because no node with room was below it.",
        "admissions",
        (walk_events.WAIVED,),
    ),
    CounterSpec(
        CAPACITY + "unguarded_admissions",
        "Placements on nodes whose limits were unknown.",
        "admissions",
        (admission.UNGUARDED,),
    ),
    CounterSpec(
        CAPACITY + "forced",
        "Existing domains recorded although they exceeded a capacity limit.",
        "placements",
        (observed_domains.DESPITE_GUARD,),
    ),
    CounterSpec(CAPACITY + "claim_overages", "Placements that exceeded a claim.", "placements", (payer.OVER_CLAIM,)),
    CounterSpec(
        CAPACITY + "reservation_clamps",
        "Host reservations that fleet reduced because they were too large.",
        "reservations",
        (samples.RESERVATION_CLAMPED,),
    ),
    CounterSpec(
        "scheduler_operation_failures", "Failed operation attempts.", "attempts", ("operation attempt failed",)
    ),
    CounterSpec(
        "scheduler_create_failures", "Creates that failed permanently.", "creates", ("instance create failed",)
    ),
    CounterSpec(
        CAPACITY + "waits_expired", "Instances whose wait for capacity timed out.", "creates", (wait_queue.EXPIRED,)
    ),
    CounterSpec("scheduler_node_spawns", "Nodes that auto-spawn added.", "nodes", ("node spawn ready",)),
    CounterSpec(
        "scheduler_node_spawn_failures", "Failed auto-spawn orders for a node.", "requests", ("node spawn failed",)
    ),
    CounterSpec(
        "scheduler_placements",
        "Placements, including those of creates that were redirected to another node.",
        "placements",
        (placed_event.MESSAGE,),
    ),
    CounterSpec(
        "scheduler_authentication_limit_hits",
        "Times that an address reached the limit of failed logins.",
        "times",
        (failed_logins.MESSAGE,),
    ),
)
