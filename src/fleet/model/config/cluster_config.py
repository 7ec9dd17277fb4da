# ruff: noqa: RUF009 - `key` returns a dataclass field
"""The cluster-wide configuration keys, which are stored in the database."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Self

from fleet.model.capacity.capacity import Ratios
from fleet.model.config.config_parsers import FLAG, decimal, list_of, matching, one_of, or_unlimited, or_word, whole
from fleet.model.config.config_value import (
    ConfigError,
    ConfigKey,
    ConfigProblem,
    Scope,
    format_value,
    key,
    keys_of,
)
from fleet.model.config.machine_config import MACHINE_KEYS, ReservationKeys
from fleet.model.config.recovery_defaults import RecoveryBasis
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains import machine_types
from fleet.model.fencing.recovery_pace import FAST_NODES_MAX, NORMAL, PACES, Pace
from fleet.model.nodes.node import COUNTED_SAMPLE_AGE_SECONDS
from fleet.model.operations.migration import BANDWIDTH_MB_MAX, THROTTLE_SECONDS_DEFAULT
from fleet.model.spelling import suggestion
from fleet.model.storage import storage_pools

if TYPE_CHECKING:  # reading a configuration file must not need pydantic
    from fleet.model.networks.cluster_network import ClusterNetwork

PREFIX = "SHAKENFIST_"
ALIASES = {
    "CLEANER_DELAY": "CLEANER_DELAY_SECONDS",  # Shaken Fist's name
    "SLEEPY_VM_OVERCOMMIT_FACTOR": "SLEEPY_OVERCOMMIT_FACTOR",  # Atlas's name
}
# What a document, a stored decision or a simulation means if it names no value. A cluster's defaults differ.
DOCUMENT_DEFAULTS = {
    "RAM_OVERCOMMIT_RATIO": "3.0",
    "ENFORCE_NEIGHBOUR_RULES": "false",
    "DEFAULT_RESTART": "no",
    "SHOW_NODES_TO_TENANTS": "true",
    "CPU_MODEL": "host-model",
}
# stored(0.5.0): its decisions, documents and inventories name these switches
REMOVED_KEYS = {
    "CONFIRM_DATA_LOSS": "commands on a terminal always ask before they destroy data",
    "INCREMENTAL_SNAPSHOTS": "snapshots always store only what has changed",
    "STRICT_NAMES": "a name without NAMESPACE/ never means a tenant's instance or snapshot",
    "UNIQUE_NAMES": "a new name must always be free in its namespace",
}
STRATEGY_PATTERN = r"[a-z0-9](?:[a-z0-9_-]{0,61}[a-z0-9])?"
STRATEGY_SYNTAX = "1 to 63 lower-case letters, digits, '_' and '-', with a letter or digit at both ends"

_RATIO = decimal(0, 1000, above_low=True)
_POOL = matching(storage_pools.NAME_PATTERN, f"the name of a storage pool: {storage_pools.NAME_SYNTAX}")
_RESTART = matching(  # YAML reads a bare `no` as false
    "(?i)no|false|on-failure", "no or on-failure", lambda text: text.lower().replace("false", "no")
)
_ON_WITH_DEVICE = "the default is `true` if FENCE_FILE names a fence device"
_DAYS = whole(1, 36_500)
# Plugins add strategies, so only the syntax is checked here. The service that stores the value looks the name up.
_STRATEGY = matching(STRATEGY_PATTERN, f"the name of a strategy: {STRATEGY_SYNTAX}")
_MACHINE_TYPE = matching(machine_types.SETTING_PATTERN, "common, or a type for each architecture: pc-q35-7.2,virt-7.2")
_CPU_MODEL = matching(r"[A-Za-z0-9][\w.-]{0,62}", "common, host-model, or the name of a libvirt model")


@dataclass(frozen=True, kw_only=True)
class ClusterConfig(ReservationKeys):
    """The inherited reservations are not cluster-wide keys: they are fallbacks for samples that lack their own."""

    cpu_overcommit_ratio: Decimal | None = key("3.0", or_unlimited(_RATIO), "vCPUs admitted per schedulable thread")
    ram_overcommit_ratio: Decimal = key("1.0", _RATIO, "instance memory admitted for each unit of physical memory")
    disk_overcommit_ratio: Decimal = key("1.0", _RATIO, "instance disk admitted for each unit of usable disk")
    scheduler_target_load: Decimal = key(
        "0.75",
        decimal(-1000, 1000),
        "load per schedulable thread above which a node is used only as a last resort; 0 or less: no target",
    )
    scheduler_cache_timeout: Decimal = key("5", decimal(0, 3600), "seconds an API worker caches the nodes' samples")
    scheduler_demand_per_vcpu: Decimal = key("0.6", decimal(0, 1000), "load expected of each vCPU of a new instance")
    scheduler_demand_decay_seconds: int = key("600", whole(1, 86_400), "seconds until that expected load reaches zero")
    disk_busy_ms_max: int = key(
        "1200",
        whole(0, 10**6),
        "a node takes no new instance if its spinning disks are busy for more ms per second than this, in total",
    )
    placement_strategy: str = key("load-aware", _STRATEGY, "how the nodes that fit are ordered")
    affinity_matching: str = key(
        "enforced", one_of("enforced", "preferred"), "whether placement rules exclude nodes or only order them"
    )
    enforce_neighbour_rules: bool = key("true", FLAG, "creates and forks may not break the rules of other instances")
    claim_enforcement: str = key("advisory", one_of("advisory", "hard"), "whether a namespace may exceed its claim")
    survive: str = key("none", one_of("none", "node"), "With `node`, fleet keeps room for the loss of any one node")
    admit_unsized_nodes: bool = key("false", FLAG, "admit without a capacity check on nodes that have no limits yet")
    dedicated_sleepy_nodes: bool = key("false", FLAG, "keep sleepy instances on the nodes of the sleepy pool")
    sleepy_overcommit_factor: Decimal = key(
        "1.0",
        decimal(1, 1000),
        "the strategy `balanced` divides the memory of sleepy instances by this when it places one",
    )
    auto_spawn: bool = key("false", FLAG, "ask the provider in SPAWN_COMMAND for a new node when a pool is full")
    pending_instances_max: int = key(
        "100", whole(0, 10_000), "limit per namespace of instances that wait for capacity, or whose wait has expired"
    )
    snapshot_gb_max: Decimal | None = key(
        "unlimited", or_unlimited(decimal(0, 10**9)), "GiB that the snapshots of each namespace may use"
    )
    snapshot_share_percent: int = key(
        "80",
        whole(0, 100),
        "once the snapshot store is this full, each namespace is limited to an equal share; 100: never",
    )
    snapshot_rate_mb: int = key(
        "100", whole(0, 100_000), "MiB of data per second that a scheduled snapshot reads from its disks; 0: no limit"
    )
    snapshot_verify_rate_mb: int = key(
        "50", whole(1, 100_000), "MiB per second at which the files of snapshots are read to verify them"
    )
    instance_overhead_mb: int = key("0", whole(0, 2**20), "memory in MiB added to each request for its emulator")
    # A node that is too stale to count in the cluster's totals must not receive instances either.
    node_metrics_max_age_seconds: int = key(
        "120", whole(1, COUNTED_SAMPLE_AGE_SECONDS), "age at which a node's sample is stale and nothing is placed there"
    )
    reconcile_interval_seconds: int = key("300", whole(1, 86_400), "seconds between two passes of the reconciler")
    cleaner_delay_seconds: int = key("3600", whole(0, 30 * 86_400), "seconds a deleted namespace keeps its claims")
    cpu_model: str = key(
        "common", _CPU_MODEL, "the processor of new guests; `common`: the features that all nodes share"
    )
    machine_type: str = key(
        machine_types.COMMON,
        _MACHINE_TYPE,
        "QEMU's machine type of new guests; `common`: the newest that all nodes have",
    )
    node_failures_cordon: int = key("0", whole(0, 1000), "failed create attempts in a row that cordon a node; 0: never")
    auto_evacuate: bool = key("false", FLAG, f"fence a missing node, then evacuate it; {_ON_WITH_DEVICE}")
    auto_return: bool = key(
        "false", FLAG, f"with AUTO_EVACUATE: switch a fenced node on, and uncordon it when healthy; {_ON_WITH_DEVICE}"
    )
    auto_leave_broken_host: bool = key(
        "false", FLAG, f"move guests off a node that has lost their storage or network; {_ON_WITH_DEVICE}"
    )
    fence_control_hosts: bool = key(
        "true", FLAG, "AUTO_EVACUATE also fences a host of the control plane, if that goes on without the host"
    )
    recovery_pace: str = key(
        "normal",
        one_of(*PACES),
        "`fast` shortens each step from a node's silence to its fencing, and nodes report more often; "
        f"the default is `fast` in a fleet of up to {FAST_NODES_MAX} nodes",
    )
    fence_after_seconds: int = key(
        str(NORMAL.fence_after_seconds),
        whole(1, 86_400),
        "seconds a node is missing before AUTO_EVACUATE fences it; RECOVERY_PACE changes the default",
    )
    fence_max_per_hour: int = key("2", whole(1, 1000), "limit of automatic fencings in an hour, including failed ones")
    migration_bandwidth_mb: int = key(
        "0", whole(0, BANDWIDTH_MB_MAX), "MiB that each migration may send in a second, also in a drain; 0: no limit"
    )
    migration_throttle_seconds: int = key(
        str(THROTTLE_SECONDS_DEFAULT),
        whole(1, 30 * 86_400),
        "a migration fails after it has throttled its guest for this many seconds without progress",
    )
    rebalance_interval_seconds: int = key("0", whole(0, 30 * 86_400), "seconds between automatic rebalances; 0: none")
    rebalance_min_gain: Decimal = key("20", decimal(0, 100), "smallest gain, in percent, of a rebalancing move")
    rebalance_rest_seconds: int = key("3600", whole(0, 86_400), "seconds until a rebalance may move an instance again")
    pressure_seconds: int = key("300", whole(1, 86_400), "seconds of shortage after which a node is under pressure")
    pressure_cpu_wait_percent: int = key(
        "10",
        whole(1, 100),
        "a node is short of CPU if its guests wait for this share of the time that they want to run",
    )
    pressure_cpu_busy_percent: int = key(
        "85", whole(1, 100), "a CPU shortage counts only if the host CPUs that run guests are at least this busy"
    )
    pressure_memory_percent: int = key(
        "10",
        whole(1, 100),
        "a node is short of memory if processes stall for memory during this share of the time (PSI)",
    )
    pressure_swap_in_mb: int = key("4", whole(1, 2**20), "memory shortage: MiB that the host swaps in each second")
    relieve_pressure: bool = key("false", FLAG, "move guests away from nodes under pressure automatically")
    default_restart: str = key("on-failure", _RESTART, "the restart policy of creates that name none")
    new_disks_pool: str = key(DEFAULT_POOL, _POOL, "the storage pool of new disks that name none")
    pools_closed_to_tenants: tuple[str, ...] = key(
        "", list_of(_POOL), "storage pools in which only the namespace `system` gets new disks"
    )
    show_nodes_to_tenants: bool = key("false", FLAG, "show tenants the names and figures of nodes in explanations")
    events_retention_days: int = key(
        "90", _DAYS, "days the finished operations, and events without an author, are kept"
    )
    audit_retention_days: int = key("400", _DAYS, "days the audit log is kept; never shorter than other events")
    usage_retention_days: int | str = key(
        "events", or_word(_DAYS, "events"), "days the hourly `usage` events are kept; never longer than other events"
    )
    decisions_retention_days: int = key("30", _DAYS, "days the stored decisions are kept")
    # No key: whether the operator has set NODE_METRICS_MAX_AGE_SECONDS, which then wins over the pace.
    is_max_age_set: bool = field(default=False, compare=False)
    # No key either. They are here so that each decision has them, and stores them for its replay.
    networks: Mapping[str, "ClusterNetwork"] = field(default_factory=dict, hash=False)

    @property
    def pace(self) -> Pace:
        return PACES[self.recovery_pace]

    @property
    def returns_nodes(self) -> bool:
        return self.auto_evacuate and self.auto_return

    @property
    def ratios(self) -> Ratios:
        return Ratios(self.cpu_overcommit_ratio, self.ram_overcommit_ratio, self.disk_overcommit_ratio)

    @property
    def audit_days(self) -> int:
        return max(self.audit_retention_days, self.events_retention_days)

    @property
    def usage_days(self) -> int:
        days = self.usage_retention_days
        return self.events_retention_days if isinstance(days, str) else min(days, self.events_retention_days)

    @property
    def needs_present_network(self) -> bool:
        """Whether a move must know which network a guest is on that has named none."""
        return bool(self.networks) or self.auto_leave_broken_host

    @property
    def enforces_rules(self) -> bool:
        return self.affinity_matching == "enforced"

    @classmethod
    def from_mapping(cls, values: Mapping[str, object], *, ignore_unknown: bool = False) -> Self:
        """Parse stored text or JSON values. `ignore_unknown` skips the keys of a newer version."""
        parsed = {}
        problems: list[ConfigProblem] = []
        for name, value in values.items():
            if known := VIEW_KEYS.get(canonical_name(name)):
                text = str(value) if isinstance(value, str) else str(value).removesuffix(".0")  # JSON's 120.0 is 120
                try:
                    parsed[known.name.lower()] = known.parse(text)
                except ConfigError as error:
                    problems += error.problems
            elif not ignore_unknown and canonical_name(name) not in REMOVED_KEYS:
                problems.append(_unknown(name, VIEW_KEYS))
        if problems:
            raise ConfigError(problems)
        pace = PACES[parsed.get("recovery_pace", "normal")]
        parsed.setdefault("fence_after_seconds", pace.fence_after_seconds)
        return cls(**parsed, is_max_age_set="node_metrics_max_age_seconds" in parsed)

    @classmethod
    def from_document(cls, values: Mapping[str, object], *, ignore_unknown: bool = False) -> Self:
        """Like `from_mapping`, for the settings of something other than a live cluster."""
        return cls.from_mapping({**DOCUMENT_DEFAULTS, **values}, ignore_unknown=ignore_unknown)

    def to_mapping(self) -> dict[str, str]:
        return {name: format_value(getattr(self, name.lower())) for name in VIEW_KEYS}


VIEW_KEYS = keys_of(ClusterConfig, Scope.CLUSTER)
FALLBACK_NAMES = tuple(keys_of(ReservationKeys, Scope.NODE))
CLUSTER_KEYS = {name: known for name, known in VIEW_KEYS.items() if name not in FALLBACK_NAMES}


def canonical_name(name: str) -> str:
    bare = name.removeprefix(PREFIX)
    return ALIASES.get(bare, bare)


def cluster_key(name: str) -> ConfigKey:
    """Look up a cluster-wide key. For a machine's key, the ConfigError says where to set it."""
    name = canonical_name(name.strip().upper())
    if name in CLUSTER_KEYS:
        return CLUSTER_KEYS[name]
    if name in REMOVED_KEYS:
        raise ConfigError([ConfigProblem(name, f"no longer exists, because {REMOVED_KEYS[name]}")])
    if name not in MACHINE_KEYS:
        raise ConfigError([_unknown(name, CLUSTER_KEYS)])
    reason = {
        Scope.NODE: "is node-local: set it in that node's /etc/sf/config",
        Scope.CONTROL_FILE: "is read from the control host's /etc/sf/config only, never over the API",
    }.get(MACHINE_KEYS[name].scope, "belongs to a process: set it in /etc/sf/config of the machine the process runs on")
    raise ConfigError([ConfigProblem(name, reason)])


def default_of(name: str, stored: Mapping[str, str], basis: RecoveryBasis) -> str:
    """Return the value that a key has while it is not set, beside these stored values."""
    if name == "FENCE_AFTER_SECONDS":
        pace = stored.get("RECOVERY_PACE", basis.defaults["RECOVERY_PACE"])
        return str(PACES.get(pace, NORMAL).fence_after_seconds)
    return basis.defaults.get(name, CLUSTER_KEYS[name].default)


def parse_cluster_value(name: str, text: str) -> Any:
    return cluster_key(name).parse(text)


def _unknown(name: str, known: Collection[str]) -> ConfigProblem:
    listed = ", ".join(sorted(CLUSTER_KEYS))
    if fallbacks := [other for other in known if other in FALLBACK_NAMES]:
        listed += f"; and of the node-local ones {', '.join(fallbacks)}"
    hint = suggestion(name.upper(), known) or f"; known keys: {listed}"
    return ConfigProblem(name, f"not a cluster-wide key{hint}")
