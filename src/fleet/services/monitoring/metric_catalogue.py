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
    GaugeSpec(CAPACITY + "node_limit", "The node's limit; +Inf is unlimited.", _AMOUNT, ("node", "dimension")),
    GaugeSpec(CAPACITY + "node_used", "Capacity charged to the node.", _AMOUNT, ("node", "dimension")),
    GaugeSpec(CAPACITY + "node_expected_demand", "Load still expected from recent placements.", "load", _NODE),
    GaugeSpec(CAPACITY + "node_cpu_load_1", "One-minute load in the last sample.", "load", _NODE),
    GaugeSpec(CAPACITY + "node_cpu_schedulable", "Threads available to instances.", "threads", _NODE),
    GaugeSpec(CAPACITY + "node_counted", "Whether the cluster's totals include the node.", YES, _NODE),
    GaugeSpec("node_sleepy_memory_mb", "Memory of instances that sleep when idle.", "MiB", _NODE),
    GaugeSpec("node_wake_risk_mb", "Memory shortfall if all sleepy instances wake at once.", "MiB", _NODE),
    GaugeSpec("node_memory_shortfall_mb", "Committed memory beyond physical, swap and KSM's savings.", "MiB", _NODE),
    GaugeSpec("node_domain_differences", "Unresolved differences between domains and ledger.", "domains", _NODE),
    GaugeSpec("node_sample_age_seconds", "Age of the last sample, by the database's clock.", "seconds", _NODE),
    GaugeSpec("node_resource_health", "0 while the node is in error, else 1.", YES, _NODE),
    GaugeSpec("node_failing", "1 while the node ranks last because creates fail on it.", YES, _NODE),
    GaugeSpec("node_under_pressure", "1 while the node is under pressure for this cause.", YES, ("node", "cause")),
    GaugeSpec("node_cpu_capacity", "Threads on which ordinary guests may run.", "threads", _NODE),
    GaugeSpec("node_cpu_busy", "Use of the threads of ordinary guests, by any process.", "threads", _NODE),
    GaugeSpec("node_guests_cpu_use", "CPU use of the ordinary guests.", "threads", _NODE),
    GaugeSpec("node_guests_cpu_wait", "Wait of the ordinary guests for the host's CPUs.", "threads", _NODE),
    GaugeSpec("node_pressure_cpu", "Time in which some task stalled for CPU.", "fraction", _NODE),
    GaugeSpec("node_pressure_memory", "Time in which some task stalled for memory.", "fraction", _NODE),
    GaugeSpec("node_pressure_io", "Time in which some task stalled for I/O.", "fraction", _NODE),
    GaugeSpec("node_swap_in_bytes_per_second", "Rate at which the host swaps in.", "bytes per second", _NODE),
    GaugeSpec("node_oom_kills", "Processes killed for memory since the host booted.", "processes", _NODE),
    GaugeSpec("node_emulated", "1 if the node has no KVM, and so emulates its guests.", YES, _NODE),
    GaugeSpec("node_storage_offline", "1 while the node's storage hangs or is not mounted.", YES, _NODE),
    GaugeSpec(
        "node_network_broken",
        "1 while a bridge lacks its uplink or carrier, filters or NAT are lost, or a restricted bridge has two names.",
        YES,
        _NODE,
    ),
    GaugeSpec("node_undeletable_leftovers", "1 while a pool of the node has an `undeletable` leftover.", YES, _NODE),
    GaugeSpec("node_in_maintenance", "1 while the node is ready or returning in a maintenance.", YES, _NODE),
    GaugeSpec("node_storage_pool_offline", "1 while this further storage pool is offline.", YES, ("node", "pool")),
    GaugeSpec("node_fencing_failed", "1 after a failed fencing, until the node is dealt with.", YES, _NODE),
    GaugeSpec("node_not_recoverable", "1 if AUTO_EVACUATE would not recover the node.", YES, ("node", "reason")),
    GaugeSpec(
        "node_certificate_expiry_timestamp_seconds",
        "First expiry among the node's certificates. A stock counts with its end, unless its switch is overdue.",
        "seconds since 1970",
        _NODE,
    ),
    GaugeSpec("node_token_expiry_timestamp_seconds", "Expiry of the node's token.", "seconds since 1970", _NODE),
    GaugeSpec("node_state", "1 for the node's current state.", YES, ("node", "state")),
    GaugeSpec("node_scheduling", "1 for the node's current scheduling state.", YES, ("node", "scheduling")),
    GaugeSpec(CAPACITY + "cluster_total", "Sum of the counted nodes' limits; +Inf is unlimited.", _AMOUNT, _DIMENSION),
    GaugeSpec(CAPACITY + "cluster_claimed", "Capacity reserved by claims.", _AMOUNT, _DIMENSION),
    GaugeSpec(CAPACITY + "cluster_unclaimed_used", "Capacity used outside claims.", _AMOUNT, _DIMENSION),
    GaugeSpec(CAPACITY + "cluster_overage", "Capacity that claims use above their limits.", _AMOUNT, _DIMENSION),
    GaugeSpec(
        CAPACITY + "cluster_reserve_headroom",
        "Free capacity beyond the reserve of `SURVIVE=node`, even if it is off. Negative: the reserve is short.",
        _AMOUNT,
        _DIMENSION,
    ),
    GaugeSpec(CAPACITY + "cluster_counted_nodes", "Nodes included in the totals.", "nodes"),
    GaugeSpec(CAPACITY + "quota_limit", "A limit of a quota. The first 1000 quotas have series.", _AMOUNT, _CLAIM),
    GaugeSpec(CAPACITY + "quota_used", "What the namespace uses of that limit.", _AMOUNT, _CLAIM),
    GaugeSpec(CAPACITY + "claims", "Active claims. At most 1000 have series, exceeded ones first.", "claims"),
    GaugeSpec(CAPACITY + "claim_limit", "What the namespace's claim reserves, or its limit.", _AMOUNT, _CLAIM),
    GaugeSpec(CAPACITY + "claim_used", "Capacity charged to the namespace's claim.", _AMOUNT, _CLAIM),
    GaugeSpec(
        CAPACITY + "claim_expires_seconds",
        "Time left; negative once expired; absent if it never expires.",
        "seconds",
        ("namespace",),
    ),
    GaugeSpec(CAPACITY + "last_success_timestamp_seconds", "End of the last successful pass.", "seconds since 1970"),
    GaugeSpec(CAPACITY + "last_success_age_seconds", "Age of the last successful reconciler pass.", "seconds"),
    GaugeSpec(CAPACITY + "last_duration_seconds", "Duration of the last successful pass.", "seconds"),
    GaugeSpec(CAPACITY + "last_corrections", "Counters corrected by the last successful pass.", "counters"),
    GaugeSpec("scheduler_instances", "Instances that are not deleted.", "instances", ("state",)),
    GaugeSpec(
        "scheduler_broken_constraints",
        "Constraints that `fleet rules check` lists, as the reconciler last counted them.",
        "constraints",
    ),
    GaugeSpec("scheduler_nodes_in_question", "Nodes that keep guests from booting since a restore.", "nodes"),
    GaugeSpec("scheduler_duplicate_addresses", "IP and MAC addresses that several instances have.", "addresses"),
    GaugeSpec(
        "scheduler_guests_halted",
        "Guests that have panicked, are paused, are stopped with an error, or wait for a pool.",
        "instances",
        ("namespace",),
    ),
    GaugeSpec(
        "fleet_condition",
        "1 for each condition. `has_alert`: another alert covers its kind. `is_quiet`: it is muted, or planned.",
        YES,
        ("id", "kind", "severity", "has_alert", "is_quiet"),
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
        "First end among a host's stocks of certificates, or the expiry that a server shows if its switch is overdue.",
        "seconds since 1970",
        ("host",),
    ),
    GaugeSpec(
        "fleet_authority_expiry_timestamp_seconds", "First expiry among their authorities.", "seconds since 1970"
    ),
    GaugeSpec("fleet_backup_age_seconds", "Age of the last backup, or of a ledger that has none.", "seconds"),
    GaugeSpec("scheduler_snapshot_store_free_bytes", "Space for more snapshots, by control host.", "bytes", ("host",)),
    GaugeSpec("scheduler_snapshot_store_size_bytes", "That space plus the complete snapshots.", "bytes", ("host",)),
    GaugeSpec("scheduler_task_moves", "Moves of running tasks, such as drains.", "moves", ("kind", "state")),
    GaugeSpec("scheduler_operations", "Unfinished and failed operations.", "operations", ("kind", "state")),
    GaugeSpec("scheduler_operations_oldest_pending_age_seconds", "Oldest unfinished operation.", "seconds", ("kind",)),
    GaugeSpec("scheduler_operations_overdue_seconds", "Longest wait of a due operation.", "seconds", ("kind",)),
)

# After `guest_`, a name is that of a figure of `GuestLoad`. Prometheus has its own use for the label `instance`.
_GUEST = ("namespace", "guest", "uuid", "node")
_RATE = "bytes per second"
GUEST_GAUGES = (
    GaugeSpec("guest_cpus", "The guest's vCPUs.", "vCPUs", _GUEST),
    GaugeSpec("guest_cpu_use", "Host threads that the guest uses.", "threads", _GUEST),
    GaugeSpec("guest_cpu_wait", "Wait of its vCPUs for the host; the guest sees steal time.", "threads", _GUEST),
    GaugeSpec("guest_memory_mb", "Its memory that is resident on the host.", "MiB", _GUEST),
    GaugeSpec("guest_disk_read_bytes_per_second", "Reads from all its disks.", _RATE, _GUEST),
    GaugeSpec("guest_disk_write_bytes_per_second", "Writes to all its disks.", _RATE, _GUEST),
    GaugeSpec("guest_network_in_bytes_per_second", "Traffic to all its interfaces.", _RATE, _GUEST),
    GaugeSpec("guest_network_out_bytes_per_second", "Traffic from all its interfaces.", _RATE, _GUEST),
)
GUESTS_TRUNCATED = GaugeSpec("fleet_guest_series_truncated", "Whether METRICS_GUESTS_MAX leaves guests out.", YES)

_SERVER = ("server",)
SERVER_UP = GaugeSpec("fleet_database_server_up", "Whether the server answered.", YES, _SERVER)
SEMI_SYNC = GaugeSpec("fleet_database_semi_sync", "Whether the primary's commits wait for a replica.", YES, _SERVER)
APPLYING = GaugeSpec("fleet_database_replica_applying", "Whether the replica's applier runs.", YES, _SERVER)
FOLLOWING = GaugeSpec("fleet_database_replica_following", "Whether the replica receives and applies.", YES, _SERVER)
SERVING = GaugeSpec("fleet_galera_member_serving", "Whether it is in Galera's majority and up to date.", YES, _SERVER)
CLUSTER_SIZE = GaugeSpec("fleet_galera_cluster_size", "The members that it sees, with itself.", "members", _SERVER)
PAUSED = GaugeSpec("fleet_galera_writes_paused", "Whether flow control holds up its writes.", YES, _SERVER)
STALLING = GaugeSpec("fleet_galera_member_stalling", "Whether it has asked for that pause.", YES, _SERVER)
CLOCK_SKEW = GaugeSpec("fleet_galera_clock_skew_seconds", "Its distance from the median clock.", "seconds", _SERVER)
REPLICATION_GAUGES = (SERVER_UP, SEMI_SYNC, APPLYING, FOLLOWING, SERVING, CLUSTER_SIZE, PAUSED, STALLING, CLOCK_SKEW)

COUNTERS = (
    CounterSpec(CAPACITY + "passes", "Successful reconciler passes.", "passes", (reconcile_history.ENDED,)),
    CounterSpec(CAPACITY + "pass_failures", "Failed reconciler passes.", "passes", (reconcile_history.FAILED,)),
    CounterSpec(
        CAPACITY + "corrections", "Drifted counters that a pass corrected.", "counters", (reconcile.CORRECTED,)
    ),
    CounterSpec(CAPACITY + "clamps", "Counters that held less than was released.", "counters", (release.CLAMPED,)),
    CounterSpec(
        CAPACITY + "demand_waivers", "Admissions that waived the demand guard.", "admissions", (walk_events.WAIVED,)
    ),
    CounterSpec(
        CAPACITY + "unguarded_admissions", "Admissions on unsized nodes.", "admissions", (admission.UNGUARDED,)
    ),
    CounterSpec(CAPACITY + "forced", "Domains recorded over a limit.", "placements", (observed_domains.DESPITE_GUARD,)),
    CounterSpec(CAPACITY + "claim_overages", "Placements that exceeded a claim.", "placements", (payer.OVER_CLAIM,)),
    CounterSpec(
        CAPACITY + "reservation_clamps",
        "Reservations replaced by a safety bound.",
        "reservations",
        (samples.RESERVATION_CLAMPED,),
    ),
    CounterSpec(
        "scheduler_operation_failures", "Failed operation attempts.", "attempts", ("operation attempt failed",)
    ),
    CounterSpec("scheduler_create_failures", "Creates that failed for good.", "creates", ("instance create failed",)),
    CounterSpec(CAPACITY + "waits_expired", "Pending instances whose time ran out.", "creates", (wait_queue.EXPIRED,)),
    CounterSpec("scheduler_node_spawns", "Nodes that auto-spawn added.", "nodes", ("node spawn ready",)),
    CounterSpec("scheduler_node_spawn_failures", "Failed requests for a node.", "requests", ("node spawn failed",)),
    CounterSpec("scheduler_placements", "Placements, including redirects.", "placements", (placed_event.MESSAGE,)),
    CounterSpec(
        "scheduler_authentication_limit_hits",
        "Times that an address reached the limit of failed logins.",
        "times",
        (failed_logins.MESSAGE,),
    ),
)
