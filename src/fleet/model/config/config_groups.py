"""The cluster-wide keys by subject, for the web console and the reference of the configuration."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigGroup:
    title: str
    explanation: str
    keys: tuple[str, ...]


CLUSTER_GROUPS: Final = (
    ConfigGroup(
        title="Recovery",
        explanation="When a node counts as dead, and what fleet then does by itself.",
        keys=(
            "AUTO_EVACUATE",
            "AUTO_RETURN",
            "AUTO_LEAVE_BROKEN_HOST",
            "SURVIVE",
            "RECOVERY_PACE",
            "NODE_METRICS_MAX_AGE_SECONDS",
            "FENCE_AFTER_SECONDS",
            "FENCE_MAX_PER_HOUR",
            "FENCE_CONTROL_HOSTS",
            "NODE_FAILURES_CORDON",
        ),
    ),
    ConfigGroup(
        title="Capacity",
        explanation="How much a node may promise to its guests. A ratio above 1 promises more than the host has.",
        keys=(
            "CPU_OVERCOMMIT_RATIO",
            "RAM_OVERCOMMIT_RATIO",
            "DISK_OVERCOMMIT_RATIO",
            "INSTANCE_OVERHEAD_MB",
            "ADMIT_UNSIZED_NODES",
            "AUTO_SPAWN",
        ),
    ),
    ConfigGroup(
        title="New guests",
        explanation="What a guest gets when it is created.",
        keys=("CPU_MODEL", "MACHINE_TYPE", "DEFAULT_RESTART", "NEW_DISKS_POOL"),
    ),
    ConfigGroup(
        title="Snapshots",
        explanation="How much space and disk bandwidth the guests' backups may take.",
        keys=(
            "SNAPSHOT_GB_MAX",
            "SNAPSHOT_SHARE_PERCENT",
            "SNAPSHOT_RATE_MB",
            "SNAPSHOT_VERIFY_RATE_MB",
        ),
    ),
    ConfigGroup(
        title="Tenants",
        explanation="What the users of a namespace may see and use.",
        keys=("SHOW_NODES_TO_TENANTS", "POOLS_CLOSED_TO_TENANTS", "CLAIM_ENFORCEMENT", "PENDING_INSTANCES_MAX"),
    ),
    ConfigGroup(
        title="Placement",
        explanation="How fleet chooses among the nodes that have room for an instance.",
        keys=(
            "PLACEMENT_STRATEGY",
            "AFFINITY_MATCHING",
            "ENFORCE_NEIGHBOUR_RULES",
            "SCHEDULER_TARGET_LOAD",
            "SCHEDULER_DEMAND_PER_VCPU",
            "SCHEDULER_DEMAND_DECAY_SECONDS",
            "DISK_BUSY_MS_MAX",
            "DEDICATED_SLEEPY_NODES",
            "SLEEPY_OVERCOMMIT_FACTOR",
            "SCHEDULER_CACHE_TIMEOUT",
        ),
    ),
    ConfigGroup(
        title="Migration",
        explanation="How fast guests move between nodes, and when fleet moves them to even out the load.",
        keys=(
            "MIGRATION_BANDWIDTH_MB",
            "MIGRATION_THROTTLE_SECONDS",
            "REBALANCE_INTERVAL_SECONDS",
            "REBALANCE_MIN_GAIN",
            "REBALANCE_REST_SECONDS",
        ),
    ),
    ConfigGroup(
        title="Pressure",
        explanation="When a node counts as short of CPU or memory, and whether guests then move away.",
        keys=(
            "RELIEVE_PRESSURE",
            "PRESSURE_SECONDS",
            "PRESSURE_CPU_WAIT_PERCENT",
            "PRESSURE_CPU_BUSY_PERCENT",
            "PRESSURE_MEMORY_PERCENT",
            "PRESSURE_SWAP_IN_MB",
        ),
    ),
    ConfigGroup(
        title="Housekeeping",
        explanation="How long fleet keeps its records, and how often it checks them.",
        keys=(
            "AUDIT_RETENTION_DAYS",
            "EVENTS_RETENTION_DAYS",
            "USAGE_RETENTION_DAYS",
            "DECISIONS_RETENTION_DAYS",
            "CLEANER_DELAY_SECONDS",
            "RECONCILE_INTERVAL_SECONDS",
        ),
    ),
)
