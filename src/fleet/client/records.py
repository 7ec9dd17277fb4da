"""What the API returns. docs/reference/rest.md and `/openapi.json` describe the fields.

States are plain strings, so that a later release can add one.
"""

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from fleet.client.addresses import addresses_of, is_address
from fleet.client.decoding import Record
from fleet.client.errors import Remedy


@dataclass(frozen=True, kw_only=True)
class Amounts(Record):
    cpus: int
    memory_mb: int
    disk_gb: int


@dataclass(frozen=True, kw_only=True)
class Permissions(Record):
    namespace: str
    role: str
    tag: str | None
    admin: bool  # it reads the whole cluster
    permissions: list[str]


@dataclass(frozen=True, kw_only=True)
class PendingResize(Record):
    current: Amounts
    target: Amounts


@dataclass(frozen=True, kw_only=True)
class Placement(Record):
    node: str | None
    labels: dict[str, str]


@dataclass(frozen=True, kw_only=True)
class Waiting(Record):
    reason: str
    deadline_at: datetime


@dataclass(frozen=True, kw_only=True)
class DataDisk(Record):
    name: str
    size_gb: int
    pool: str
    snapshot: bool


@dataclass(frozen=True, kw_only=True)
class DiskMove(Record):
    disk: str
    from_pool: str
    to_pool: str
    phase: str


@dataclass(frozen=True, kw_only=True)
class Rescue(Record):
    operation_id: str
    image: str
    disk_gb: int
    is_over: bool


@dataclass(frozen=True, kw_only=True)
class Instance(Record):
    uuid: str
    name: str
    namespace: str
    state: str
    pause_reason: str | None
    panicked: bool
    node: str | None
    node_missing: bool
    offline_pools: list[str]
    offline_networks: list[str]
    cpus: int
    memory_mb: int
    disk_gb: int
    pool: str
    data_disks: list[DataDisk]
    unconfirmed_disks: list[str]
    disk_ids: dict[str, str]
    disk_move: DiskMove | None
    rescue: Rescue | None
    max_cpus: int
    max_memory_mb: int
    dedicated: bool
    huge_pages_mb: int
    pending_resize: PendingResize | None
    image: str
    cdroms: list[str] = field(default_factory=list)  # by drive; "" is an empty drive
    sata_disks: list[str] = field(default_factory=list)
    virtual_hardware: dict[str, Any] = field(default_factory=dict)  # as in a create, with every field
    pending_hardware: dict[str, Any] = field(default_factory=dict)  # its values that await the next start
    tpm_missing: bool = False
    snapshot: str | None
    snapshot_every_seconds: int
    snapshot_keep: int
    snapshot_policy: str = ""
    tags: dict[str, str]
    notes: str = ""
    metadata: dict[str, Any]
    protected: bool
    protected_by: str | None = None  # `admin` or `owner`
    placement: Placement
    placement_rules: list[dict[str, Any]]
    affinity: dict[str, Any] | None
    region: str
    arch: str
    strategy: str
    ssh_keys: list[str]
    user_data_sha256: str | None
    gpus: int
    gpu_kind: str
    gpu_profile: str
    gpu_uuids: list[str]
    custom_resources: dict[str, int]
    hardware: dict[str, Any] | None
    networks: list[str]
    fixed_addresses: dict[str, dict[str, Any]]
    interfaces: list[dict[str, Any]] = field(default_factory=list)
    mac_addresses: list[str]
    addresses: list[str]
    ports: dict[str, str]
    machine: str
    sleep_after_idle_seconds: int
    restart: str
    shutdown_seconds: int = 0
    disk_iops: int = 0
    disk_rate_mb: int = 0
    network_rate_mb: int = 0
    wait_for_capacity_seconds: int
    external: bool
    origin: str
    placement_attempts: int
    decision_id: str | None
    error: str | None
    waiting: Waiting | None
    created_at: datetime
    updated_at: datetime
    created_by: str | None = None
    actions: dict[str, str | None] = field(default_factory=dict)  # only from `get`; None: accepted, or the reason

    @property
    def given_addresses(self) -> list[str]:
        """Its automatic and fixed addresses, in the order of its interfaces."""
        return addresses_of(self.interfaces)

    @property
    def automatic_addresses(self) -> list[str]:
        """The addresses of the interfaces that have one from a range."""
        return addresses_of(interface for interface in self.interfaces if interface["automatic"])

    @property
    def known_addresses(self) -> list[str]:
        """Its automatic addresses; then those that its node has seen, or else its fixed ones."""
        others = filter(is_address, self.addresses or self.given_addresses)
        return list(dict.fromkeys([*self.automatic_addresses, *others]))


@dataclass(frozen=True, kw_only=True)
class UpdatedInstance(Instance):
    changed: list[str]
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class Explanation(Record):
    """Where an instance would go. `ranked` has the best node first; `raw` has each stage."""

    outcome: str
    summary: str
    code: str | None
    ranked: list[str]
    remedies: list[Remedy]
    warnings: list[str]
    charged_to: dict[str, Any]

    @property
    def fits(self) -> bool:
        """Whether a node has room, the namespace's claim allows it, and the instance accepts the move or resize."""
        return not (self.code or self.charged_to.get("refuses") or self.raw.get("obstacle"))


@dataclass(frozen=True, kw_only=True)
class AdoptedDefinition(Record):
    """The paths in `xml` are valid on the host whose kernel has `host_boot_id`."""

    xml: str
    host_boot_id: str
    last_start: int


@dataclass(frozen=True, kw_only=True)
class TakeoverPreview(Record):
    adopted_name: str
    placement: Explanation


@dataclass(frozen=True, kw_only=True)
class RecreatePreview(Record):
    name: str
    not_restored: list[str]
    placement: Explanation


@dataclass(frozen=True, kw_only=True)
class Network(Record):
    """Without `namespaces`, all can join. Without a `range`, the numbers of addresses are None."""

    name: str
    node_network: str
    subnet: str | None
    gateway: str | None
    dns: list[str]
    range: str | None
    second_subnet: str | None = None
    second_gateway: str | None = None
    second_range: str | None = None
    exclude: list[str] = field(default_factory=list)
    namespaces: list[str]
    filter: bool
    addresses_total: int | None
    addresses_used: int | None
    addresses_free: int | None
    created_at: datetime
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class NetworkInterface(Record):
    instance_uuid: str
    name: str
    namespace: str
    state: str
    addresses: list[str]
    automatic: bool
    filtered: bool
    basic_filter: bool


@dataclass(frozen=True, kw_only=True)
class ConsoleText(Record):
    content: str
    next_offset: int


@dataclass(frozen=True, kw_only=True)
class LoadHistory(Record):
    minutes: list[dict[str, Any]]
    ten_minutes: list[dict[str, Any]]


@dataclass(frozen=True, kw_only=True)
class Top(Record):
    busiest: list[dict[str, Any]]
    most_starved: list[dict[str, Any]]
    at_limit: list[dict[str, Any]] = field(default_factory=list)
    total: int


@dataclass(frozen=True, kw_only=True)
class Event(Record):
    id: int
    at: datetime
    level: str
    message: str
    payload: dict[str, Any]
    sentence: str = ""
    routine: bool = False


@dataclass(frozen=True, kw_only=True)
class AuditEvent(Event):
    object_type: str
    object_id: str
    instance_name: str | None
    by: str | None


@dataclass(frozen=True, kw_only=True)
class Operation(Record):
    uuid: str
    kind: str
    state: str
    instance_uuid: str
    instance_name: str | None
    namespace: str
    node: str | None
    step: str
    attempts: int
    attempts_max: int
    error: str | None
    progress: str
    progress_percent: int | None
    created_at: datetime
    updated_at: datetime
    finished_at: datetime | None
    deadline_at: datetime | None
    cancel_requested_at: datetime | None
    shutdown_seconds: int = 0
    power_cut: bool = False
    requested_kind: str = ""
    requested_by: str | None = None
    throttle_percent: int = 0
    max_pause_seconds: int | None = None
    warnings: list[str] = field(default_factory=list, hash=False)


@dataclass(frozen=True, kw_only=True)
class Image(Record):
    name: str
    format: str
    arch: str
    firmware: str
    min_disk_gb: int
    size_bytes: int
    sha256: str
    url: str | None
    initrd_size_bytes: int | None
    initrd_sha256: str | None
    initrd_url: str | None
    has_copy: bool | None
    created_at: datetime
    warnings: list[str] = field(default_factory=list, compare=False)  # only from `add`


@dataclass(frozen=True, kw_only=True)
class SnapshotPolicy(Record):
    namespace: str | None
    every_seconds: int
    keep: int
    window: str | None
    zone: str
    opens_at: datetime | None
    closes_at: datetime | None
    exception: str | None = None  # `undecided` or `accepted`, if it is weaker than the cluster's


@dataclass(frozen=True, kw_only=True)
class LastGoodSnapshot(Record):
    uuid: str
    name: str
    taken_at: datetime | None


@dataclass(frozen=True, kw_only=True)
class GuestCoverage(Record):
    uuid: str
    name: str
    namespace: str
    coverage: str
    cover: str
    last_good: LastGoodSnapshot | None
    exception: str | None = None


@dataclass(frozen=True, kw_only=True)
class DecidedExceptions(Record):
    namespace: str
    policy: bool  # whether the decision has concerned the namespace's policy
    instances: list[str]  # the names of those that it has concerned


@dataclass(frozen=True, kw_only=True)
class SnapshotDisk(Record):
    name: str
    size_gb: int
    pool: str
    size_bytes: int  # of its qcow2 file; 0 if the snapshot leaves it out
    sha256: str | None


@dataclass(frozen=True, kw_only=True)
class DamagedFile(Record):
    snapshot_uuid: str
    file: str
    damage: str


@dataclass(frozen=True, kw_only=True)
class Snapshot(Record):
    uuid: str
    name: str
    namespace: str
    state: str
    instance_uuid: str
    instance_name: str
    cpus: int
    memory_mb: int
    disk_gb: int
    image: str
    firmware: str
    size_bytes: int
    sha256: str | None
    stored_bytes: int  # what it has added to the store
    chain_bytes: int  # with the files of the snapshots that it builds on
    needed_by_others: bool  # then a delete does not free all its files
    instance_exists: bool  # also as a recreated one
    living_instance_uuid: str | None  # that instance
    spoiled: bool
    damaged_files: list[DamagedFile]  # only from `get` and `verify`
    verifying: bool
    verified_at: datetime | None
    disks: list[SnapshotDisk]
    left_out: list[SnapshotDisk]
    imported: bool
    frozen: bool
    freeze_problem: str | None  # why the guest's agent did not freeze the file systems
    scheduled: bool
    rotating: bool
    required: bool = False  # by the cluster's policy, so only the admin can delete it
    expires_at: datetime | None = None
    operation_id: str
    created_at: datetime
    taken_at: datetime | None


@dataclass(frozen=True, kw_only=True)
class Block(Record):
    name: str
    state: str
    addresses: list[str]
    removed: bool
    reason: str | None
    requested_at: datetime | None


@dataclass(frozen=True, kw_only=True)
class Node(Record):
    name: str
    state: str
    scheduling: str
    labels: dict[str, str]
    region: str
    arch: str
    backend: str
    sleepy_pool: bool
    max_instances: int | None
    gpu_kind: str
    gpu_count: int
    gpu_count_used: int
    mig_profiles: dict[str, int]
    mig_profiles_used: dict[str, int]
    custom_resources: dict[str, int]
    custom_resources_used: dict[str, int]
    custom_resources_in_file: list[str]
    hardware_resources: dict[str, dict[str, int]]
    hardware: dict[str, Any] | None = field(repr=False)
    storage_pools: dict[str, dict[str, Any]]
    block: Block | None = None
    gpus: list[dict[str, Any]]
    mig_instances: list[dict[str, Any]]
    host: dict[str, Any] | None = None
    worker: dict[str, Any] | None
    release: str | None
    ranks_last_until: datetime | None
    return_state: str | None = None
    maintenance: str | None = None
    pressed_for: list[str]
    registered_at: datetime
    sample_at: datetime | None
    sample_age_seconds: float | None
    metrics: dict[str, Any] = field(repr=False)
    failed_collectors: dict[str, str]
    capacity: dict[str, Any] | None
    memory_shortfall_mb: int | None


@dataclass(frozen=True, kw_only=True)
class Move(Record):
    instance: str
    name: str
    namespace: str
    source: str = field(metadata={"key": "from"})
    destination: str | None = field(metadata={"key": "to"})
    state: str
    why: str | None
    operation_id: str | None
    throttle_percent: int = 0


@dataclass(frozen=True, kw_only=True)
class Task(Record):
    """A drain, an evacuation or a rebalance. A dry run has no `id`. `raw` has the fields of its kind."""

    id: str | None
    kind: str
    node: str | None
    state: str
    reason: str | None
    by: str | None
    created_at: datetime | None
    deadline_at: datetime | None
    finished_at: datetime | None
    expected_seconds: int | None
    progress: dict[str, int]
    moves: list[Move]


@dataclass(frozen=True, kw_only=True)
class MaintenanceNode(Record):
    node: str
    state: str
    wave: int | None
    why: str | None
    drain_id: str | None
    unmovable: list[dict[str, Any]]


@dataclass(frozen=True, kw_only=True)
class Maintenance(Record):
    """A dry run has `expected_moves`, and no `id`."""

    id: str | None
    state: str
    reason: str | None
    by: str | None
    created_at: datetime | None
    finished_at: datetime | None
    nodes_at_once: int
    ignore_pins: bool
    stop_unmovable: bool
    shutdown_seconds: int | None = None
    settle_seconds: int = 0
    ignore_reserve: bool = False
    ignore_down_siblings: bool = False
    pause_after_wave: bool = False
    paused: bool = False
    warnings: list[str] = field(default_factory=list)
    expected_moves: int | None
    nodes: list[MaintenanceNode]
    idle_seconds: int | None = None


@dataclass(frozen=True, kw_only=True)
class Namespace(Record):
    name: str
    created_at: datetime
    limit_cpus: int | None
    limit_memory_mb: int | None
    limit_disk_gb: int | None
    used_cpus: int | None
    used_memory_mb: int | None
    used_disk_gb: int | None
    limit_resources: dict[str, int]
    used_resources: dict[str, int]
    claim_enforcement: str | None
    claim_expires_at: datetime | None


@dataclass(frozen=True, kw_only=True)
class Ceilings(Record):
    disk_iops: int
    disk_rate_mb: int
    network_rate_mb: int
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class Key(Record):
    namespace: str
    name: str
    state: str
    role: str
    tag: str | None
    read_only: bool
    made_by: str | None
    maker_deleted: bool
    created_at: datetime
    expires_at: datetime | None
    former_ends_at: datetime | None


@dataclass(frozen=True, kw_only=True)
class NewKey(Key):
    key: str = field(repr=False)
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class MadeKey(Record):
    namespace: str
    name: str
    made_by: str | None
    former_only: bool


@dataclass(frozen=True, kw_only=True)
class Descendants(Record):
    """The keys that a key or a person has made, and the nodes whose tokens it has made."""

    descendants: list[MadeKey]
    nodes: list[str]
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class Quota(Record):
    """A limit of None is unlimited."""

    namespace: str
    limit_cpus: int | None
    limit_memory_mb: int | None
    limit_disk_gb: int | None
    limit_instances: int | None
    limit_resources: dict[str, int]
    used_cpus: int
    used_memory_mb: int
    used_disk_gb: int
    used_instances: int
    used_resources: dict[str, int]
    warnings: list[str]
    updated_at: datetime


@dataclass(frozen=True, kw_only=True)
class IdentityProvider(Record):
    issuer: str
    client_id: str
    has_client_secret: bool
    url: str
    redirect_uri: str
    scopes: list[str] | None
    groups_claim: str
    ca_certificate: str | None
    updated_at: datetime
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class Grant(Record):
    """`holder` is an address, a subject or a group, as `kind` says."""

    id: str
    namespace: str
    kind: str
    holder: str
    subject: str | None
    role: str
    tag: str | None
    state: str
    issuer: str
    created_at: datetime
    created_by: str


@dataclass(frozen=True, kw_only=True)
class NewGrant(Grant):
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class Person(Record):
    issuer: str
    subject: str
    email: str | None
    groups: list[str]
    first_seen_at: datetime
    last_seen_at: datetime
    grants: list[Grant]


@dataclass(frozen=True, kw_only=True)
class Claim(Record):
    uuid: str
    namespace: str
    state: str
    coverage_state: str
    expired: bool
    limit_cpus: int
    limit_memory_mb: int
    limit_disk_gb: int
    used_cpus: int
    used_memory_mb: int
    used_disk_gb: int
    limit_resources: dict[str, int]
    used_resources: dict[str, int]
    expires_at: datetime | None
    created_at: datetime
    updated_at: datetime
    namespace_deleted_at: datetime | None
    warnings: list[str]


@dataclass(frozen=True, kw_only=True)
class Leftover(Record):
    id: str
    origin: str
    size_bytes: int
    changed_at: datetime
    age_seconds: int
    path: str
    pool: str | None
    storage: str | None
    nodes: list[str]
    instance_uuid: str | None
    instance_name: str | None
    namespace: str | None
    disks: list[str]
    in_use: str | None


@dataclass(frozen=True, kw_only=True)
class PurgedLeftover(Leftover):
    finished: bool


@dataclass(frozen=True, kw_only=True)
class LeftoverList(Record):
    items: list[Leftover]
    unanswered: dict[str, str]
    control_host: str | None


@dataclass(frozen=True, kw_only=True)
class StatusProblem(Record):
    detail: str
    next_step: str


@dataclass(frozen=True, kw_only=True)
class StatusCheck(Record):
    subject: str
    ok: bool
    summary: str
    problems: list[StatusProblem]
    notes: list[str]


@dataclass(frozen=True, kw_only=True)
class Expiry(Record):
    kind: str
    host: str | None
    expires_at: datetime
    command: str


@dataclass(frozen=True, kw_only=True)
class Expiries(Record):
    items: list[Expiry]
    total: int


@dataclass(frozen=True, kw_only=True)
class Condition(Record):
    id: str
    kind: str
    severity: str
    object_type: str
    object: str
    started_at: datetime | None
    sentence: str
    next_step: str
    is_planned: bool
    muted_until: datetime | None


@dataclass(frozen=True, kw_only=True)
class GuestBackups(Record):
    summary: str
    uncovered: int
    overdue: int
    weaker: int = 0
    waiting: int
    covered: int


@dataclass(frozen=True, kw_only=True)
class Status(Record):
    conditions: list[Condition]
    unknown: list[str] = field(default_factory=list)
    can_lose_host: bool
    checks: list[StatusCheck]
    guests: GuestBackups
    expiring: Expiries
