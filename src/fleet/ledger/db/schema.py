"""The tables of the ledger, for MariaDB and SQLite.

Every `*_at` is the database's time in microseconds since 1970, UTC. NULL in a limit means unlimited. `since` is the
revision that added a table, column or index. Revisions 1 to 8 are derived from it (`migrations/derived.py`).
"""

from collections.abc import Iterable
from typing import Any

import sqlalchemy as sa
from sqlalchemy import JSON, BigInteger, Boolean, Integer, String, Text
from sqlalchemy.dialects.mysql import LONGBLOB

from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DIMENSIONS, EXCLUSIVE_DIMENSIONS

NAMING = {
    "ix": "ix_%(table_name)s_%(column_0_N_name)s",
    "uq": "uq_%(table_name)s_%(column_0_N_name)s",
    "ck": "ck_%(table_name)s_%(constraint_name)s",
    "pk": "pk_%(table_name)s",
}
TABLE_OPTIONS: dict[str, Any] = {"mysql_engine": "InnoDB", "mysql_charset": "utf8mb4", "mysql_collate": "utf8mb4_bin"}
metadata = sa.MetaData(naming_convention=NAMING)

RowId = BigInteger().with_variant(Integer, "sqlite")  # SQLite numbers rows only for an INTEGER primary key
Amount = Moment = BigInteger
Real = sa.Numeric(20, 3, asdecimal=True)
Blob = sa.LargeBinary().with_variant(LONGBLOB(), "mysql", "mariadb")
Uuid = String(36)
Name = String(63)
TagText = String(1129)  # KEY or KEY=VALUE
# A list finds the page of a tag in these indexes alone (`records/reached.py`).
_BY_INSTANCE = ("instance_uuid", "created_at", "uuid", "namespace")
_BY_NAMESPACE = ("namespace", "created_at", "uuid", "instance_uuid")


def table(name: str, *items: Any, since: int = 1) -> None:
    sa.Table(name, metadata, *items, info={"since": since}, **TABLE_OPTIONS)


def column(
    name: str, kind: Any, default: Any = None, *, null: bool = False, since: int = 1, was: str = "", **options: Any
) -> Any:
    """`was` is the name with which a renamed column was created."""
    info = {"since": since, "first_name": was or name}
    return sa.Column(name, kind, server_default=default, nullable=null, info=info, **options)


def amounts(prefix: str, names: Iterable[str] = CLUSTER_DIMENSIONS, since: int = 1) -> list[Any]:
    return [column(prefix + name, Amount, "0", since=since) for name in names]


def index(*columns: str, since: int = 1, name: str | None = None, **options: Any) -> sa.Index:
    """`name` is for a widened index, which keeps its first name."""
    return sa.Index(name, *columns, info={"since": since}, **options)


def unique_while(name: str, source: str, condition: str) -> Any:
    """A computed column that makes `source` unique among the rows that meet the condition. NULLs never collide."""
    value = sa.Computed(f"CASE WHEN {condition} THEN {source} ELSE NULL END", persisted=True)
    return sa.Column(name, Name, value, nullable=True, unique=True)


table(
    "nodes",
    column("id", RowId, primary_key=True, autoincrement=True),
    column("name", Name, unique=True),
    column("labels", JSON),
    column("region", String(63), ""),
    column("arch", String(16), ""),
    column("backend", String(16), ""),
    column("sleepy_pool", Boolean, "0"),
    column("max_instances", Amount, null=True),
    column("gpu_kind", String(128), ""),
    column("state", String(16), "created"),
    column("scheduling", String(16), "enabled"),
    column("good_probes", Integer, "0"),  # successful write probes since the last failed one, or `SILENT_IN_ERROR`
    column("token_digest", String(255), "", was="token_hash"),
    column("registered_at", Moment),
    column("updated_at", Moment, index=True),
    column("worker", JSON, null=True, since=10),  # the worker's report on its hypervisor
    column("worker_since", Moment, null=True, since=10),  # the time of the first report
    column("domain_differences", JSON, null=True, since=11),  # unresolved ones: kinds by instance uuid
    column("create_failures", Integer, "0", since=10),  # periods of ranking last since the last success
    column("ranks_last_until", Moment, null=True, index=True, since=10),
    column("consecutive_failures", Integer, "0", since=11),  # failed attempts, for NODE_FAILURES_CORDON
    column("stopped_at", Moment, null=True, since=14),  # a daemon announced a clean stop; a later sample voids it
    column("heard_at", Moment, null=True, since=22),  # the last sign of its worker while the node was missing or fenced
    column("fence_refusals", JSON, null=True, since=14),  # the reasons that have an event in its latest outage
    column("auto_cordoned", Boolean, "0", since=26),  # see `nodes/cordons.py`
    column("awaits_rebuild", Boolean, "0", index=True, since=27),  # see `networks/unknown_guests.py`
    column("survey", String(16), null=True, index=True, since=31),  # this and the next: `nodes/surveys.py`
    column("rival_domains", JSON, null=True, since=31),
    column("last_sample", JSON, null=True, since=31),  # this and the next: `nodes/last_samples.py`
    column("last_sample_at", Moment, null=True, since=31),
    column("shutdown_at", Moment, null=True, since=33),  # like `stopped_at`, if the whole host was shutting down
    column("fence_refusal", String(32), null=True, since=33),  # why it is not fenced now,
    column("fence_refusal_outage_at", Moment, null=True, since=33),  # in the outage after this sample
    column("return_state", String(16), null=True, index=True, since=33),  # this and the next three: `nodes/returns.py`
    column("healthy_since", Moment, null=True, since=33),
    column("failed_at", Moment, null=True, since=33),
    column("has_failed_twice", Boolean, "0", since=33),
    column("daemon_release", String(64), null=True, since=36),  # this and the next: `nodes/releases.py`
    column("refused_at", Moment, null=True, index=True, since=36),
    column("token_lineage", JSON, null=True, since=49),  # `records/access/lineages.py`
)

table(
    "node_labels",  # `nodes.labels` as rows, to find the nodes of a topology
    column("node_id", RowId, primary_key=True, autoincrement=False),
    column("label", String(63), primary_key=True),
    column("value", String(63)),
    index("label", "value"),
    since=4,
)

table(
    "node_metrics",
    column("node_id", RowId, primary_key=True, autoincrement=False),
    column("metrics", JSON),
    column("failed", JSON),
    column("is_hypervisor", Boolean, null=True),  # this and the next columns copy values of `metrics`
    column("cpu_load_1", Real, null=True),
    column("cpu_schedulable", Amount, null=True),
    column("memory_max", Amount, null=True),
    column("memory_available", Amount, null=True),
    column("disk_total_gb", Amount, null=True),
    column("disk_free_gb", Amount, null=True),
    column("sample_at", Moment),
    column("updated_at", Moment, index=True),
    column("guest_loads", Blob, null=True, since=22),  # the latest figures of its guests (`model/nodes/load.py`)
    column("guest_loads_at", Moment, null=True, since=22),  # when the node measured them
)

table(
    "node_load",  # a ring buffer of one day for each node
    column("slot", Integer, primary_key=True, autoincrement=False),
    column("node_id", BigInteger, primary_key=True, autoincrement=False, index=True),
    column("began_at", Moment),
    column("readings", Integer),
    column("cpu", Real, null=True),  # this and the next column are means of the readings
    column("memory", Real, null=True),
    since=12,
)

table(
    "scheduler_node_capacity",
    column("node_id", RowId, primary_key=True, autoincrement=False),
    *(column(f"limit_{name}", Amount, null=True) for name in DIMENSIONS),
    *amounts("used_", DIMENSIONS),
    column("pending_memory_mb", Amount, "0"),  # charges that the sample cannot include yet
    column("pending_disk_gb", Amount, "0"),
    column("sleepy_memory_mb", Amount, "0", since=3),  # of instances that sleep when idle, with incoming moves
    column("expected_demand", Real, "0"),
    column("cpu_load_1", Real, null=True),
    column("cpu_schedulable", Amount, null=True),
    column("state", String(16)),
    column("scheduling", String(16)),
    column("counted", Boolean, "0"),
    column("sample_at", Moment),
    column("generation", BigInteger, "0"),
    column("updated_at", Moment, index=True),
    column("storage", Name, "", index=True, since=11),  # NODE_STORAGE; empty for local disks
    column("departed_cpus", Amount, "0", since=29),  # this and the next columns: `capacity/departures.py`
    column("departed_memory_mb", Amount, "0", since=29),
    column("departed_sampled_memory_mb", Amount, "0", since=29),
    column("departed_sampled_disk_gb", Amount, "0", since=29),
    column("departed_at", Moment, "0", since=29),
)

table(
    "storages",
    column("name", Name, primary_key=True),
    column("used_disk_gb", Amount, "0"),
    column("pending_disk_gb", Amount, "0"),
    column("total_disk_gb", Amount, "0"),  # the largest limit of its counted nodes, or its use if none counts
    column("updated_at", Moment),
    since=11,
)

table(
    "node_gpus",  # cards and MIG slices; a uuid is unique in the whole fleet
    column("uuid", String(128), primary_key=True),
    column("node_id", BigInteger, index=True),
    column("unit", String(8)),
    column("position", Integer),
    column("model", String(255), ""),
    column("profile", String(16), ""),
    column("kind", String(128), ""),
    column("parent_gpu_uuid", String(128), ""),
    column("mig_capable", Boolean, "0"),
    column("mig_mode", Boolean, "0"),
    column("memory_mb", Amount, null=True),
    column("details", JSON),
    column("missing", Boolean, "0"),  # no longer reported, so never free
    column("bound_to", Uuid, null=True, index=True),
    column("updated_at", Moment, index=True),
    column("kept_for", Name, "", since=47),  # `nodes/kept_devices.py`
    since=3,
)

table(
    "node_resources",  # supplies (`model/capacity/supply.py`); a row with the node id 0 is a counter that nodes share
    column("node_id", BigInteger, primary_key=True, autoincrement=False),
    column("name", String(128), primary_key=True),
    column("part", String(512), primary_key=True),
    column("total", Amount, "0"),
    column("used", Amount, "0"),
    column("whole", Boolean, "0"),
    column("cell", Integer, null=True),
    column("shared", String(128), ""),  # the name of the counter that replaces `used`
    column("declared_by", String(8), ""),
    column("updated_at", Moment, index=True),
    column("kept_for", Name, "", since=47),  # `nodes/kept_devices.py`
    column("serials_digest", String(64), "", since=47),  # of the disks that were last seen at its addresses
    since=19,
)

table(
    "namespace_claims",
    column("uuid", Uuid, primary_key=True),
    column("namespace", Name, index=True),
    *amounts("limit_"),
    *amounts("used_"),
    column("coverage_state", String(16), "active"),
    column("folded", Boolean, "0"),  # its use has moved to the cluster's unclaimed use
    column("expires_at", Moment),
    column("created_at", Moment),
    column("updated_at", Moment),
    column("limit_resources", JSON, null=True, since=19),  # by name; NULL: none
    *amounts("exclusive_", EXCLUSIVE_DIMENSIONS, since=20),  # counts for its limits, but not for the cluster
    unique_while("active_namespace", "namespace", "coverage_state = 'active'"),
    index("created_at", since=16),
    index("folded", since=16),
)

table(
    "namespace_quotas",
    column("namespace", Name, primary_key=True),
    column("limits", JSON),  # by dimension or resource
    *amounts("used_", DIMENSIONS),
    column("used_resources", JSON),
    column("updated_at", Moment),  # of the limits
    since=27,
)

table(
    "cluster_capacity",
    column("id", Integer, primary_key=True, autoincrement=False),
    *amounts("total_"),
    *amounts("unlimited_"),  # the number of counted nodes without a limit
    *amounts("claimed_"),
    *amounts("unclaimed_used_"),
    *amounts("overage_"),
    column("counted_nodes", BigInteger, "0"),
    column("growths", BigInteger, "0", since=14),  # admitted under SURVIVE=node
    column("last_tight_growth", BigInteger, "0", since=14),  # the latest that the cheap bound did not cover
    column("updated_at", Moment),
    sa.CheckConstraint("id = 1", name="singleton"),
)

table(
    "namespaces",
    column("name", Name, primary_key=True),
    column("created_at", Moment),
    column("deleted_at", Moment, null=True),
    column("ceilings", JSON, null=True, since=27),
)

table(
    "namespace_keys",
    column("namespace", Name, primary_key=True),
    column("name", Name, primary_key=True),
    column("key_hash", String(255)),
    column("created_at", Moment),
    column("expires_at", Moment, null=True),
    column("selector", String(16), "", since=7),  # tells the new secret of a rotated key from the former one
    column("former_hash", String(255), "", since=7),  # valid until `former_ends_at`
    column("former_created_at", Moment, null=True, since=7),
    column("former_ends_at", Moment, null=True, since=7),
    column("suspended", Boolean, "0", since=46),  # `records/access/suspensions.py`
    column("role", String(16), "owner", since=49),
    column("tag", TagText, null=True, since=49),
    column("id", String(36), "", since=49),  # this and the next two: `records/access/lineages.py`
    column("lineage", JSON, null=True, since=49),
    column("former_lineage", JSON, null=True, since=49),
    index("id", since=49),
    index("expires_at", since=7),
)

table(
    "identity_provider",  # at most one row; `records/access/providers.py`
    column("id", Uuid, primary_key=True),
    column("issuer", String(255)),
    column("client_id", String(255)),
    column("client_secret", Text, null=True),
    column("url", String(255)),
    column("scopes", JSON),
    column("groups_claim", String(255)),
    column("ca_certificate", Text, null=True),
    column("updated_at", Moment),
    since=50,
)

table(
    "grants",
    column("id", Uuid, primary_key=True),
    column("issuer", String(255)),
    column("kind", String(16)),
    column("holder", String(255)),  # an address, a subject or a group, by `kind`
    column("namespace", Name),
    column("role", String(16)),
    column("tag", TagText, null=True),
    column("subject", String(255), null=True, index=True),  # the person behind `holder`, once that is known
    column("suspended", Boolean, "0"),
    column("created_at", Moment),
    column("created_by", Text),
    index("holder", "kind", "namespace", "issuer", unique=True),
    index("namespace", "id"),
    since=50,
)

table(
    "people",
    column("id", RowId, primary_key=True, autoincrement=True),
    column("subject", String(255)),
    column("issuer", String(255)),
    column("email", String(255), null=True),
    column("group_names", JSON),
    column("had_grant", Boolean),
    column("first_seen_at", Moment),
    column("last_seen_at", Moment),
    index("subject", "issuer", unique=True),
    index("had_grant", "last_seen_at"),
    since=50,
)

table(
    "sessions",  # `records/access/sessions.py`
    column("id", String(64), primary_key=True),
    column("provider_id", Uuid),
    column("client", String(16)),
    column("secret_digest", String(64), null=True, index=True),
    column("person", JSON, null=True),  # NULL until the sign-in has succeeded
    column("grant_ids", JSON, null=True),
    column("first_claims", JSON, null=True),
    column("refresh_token", Text, null=True),  # sealed with AUTH_SECRET
    column("created_at", Moment),
    column("expires_at", Moment, index=True),
    column("confirmed_at", Moment),  # when the provider last vouched for the person
    column("check_at", Moment, null=True, index=True),  # when to ask it again; during a check, the end of the lease
    column("ended_by", String(16), null=True),
    since=51,
)

table(
    "revocations",  # `records/access/revocations.py`
    column("kind", String(32), primary_key=True),
    column("subject", String(255), primary_key=True),
    column("ends_at", Moment, primary_key=True, autoincrement=False),
    since=46,
)

table(
    "instances",
    column("uuid", Uuid, primary_key=True),
    column("namespace", Name),
    column("name", Name),
    *amounts(""),
    column("image", String(1000), ""),
    column("request", JSON),
    column("state", String(16)),
    column("node_id", BigInteger, null=True),
    column("placement_attempts", Integer, "1"),
    column("decision_id", Uuid, null=True),
    column("error", Text, null=True),
    column("created_at", Moment),
    column("updated_at", Moment),
    column("image_id", Uuid, null=True, index=True, since=10),  # NULL unless the image is registered
    column("guest", JSON, null=True, since=10),  # from the node: machine type, addresses, ports
    column("origin", String(16), "created", since=11),
    column("wait_deadline_at", Moment, null=True, since=12),  # set if it had to wait for capacity
    column("wait_reason", Text, null=True, since=12),
    column("sleeping", Boolean, "0", since=12),  # only in the state stopped: its memory is saved
    column("lost_from", String(16), null=True, since=12),  # its state before its loss, or `DELETED_WITHOUT_NODE`
    column("next_size", JSON, null=True, since=12),  # during a resize: its size now and after its next start
    column("revision", Moment, "0", since=14),  # grows with each update; a time, so that no restore repeats a value
    column("protected", Boolean, "0", since=14),
    column("user_data_sha256", String(64), null=True, since=14),  # of a rebuilt instance, whose user data is lost
    column("pause_reason", String(16), null=True, since=15),  # only in the state running: its guest is paused
    column("panicked", Boolean, "0", since=15),  # likewise: its kernel has panicked, and has not rebooted since
    column("addresses_listed", String(16), "no", since=15),  # see `checks/address_list.py`
    column("shakenfist_request", JSON, null=True, since=17),  # as it was sent, if it was created through `/sf`
    column("descent", JSON, null=True, since=18),  # of its disk (`model/snapshots/descent.py`); NULL: unknown
    column("descent_at", Moment, "0", since=18),  # `descent` includes the operations that were requested until then
    column("unconfirmed_disks", JSON, null=True, since=21),
    column("disk_ids", JSON, null=True, since=23),
    column("disk_move", JSON, null=True, since=24),
    column("rescue", JSON, null=True, since=27),
    column("unconfirmed", Boolean, "0", index=True, since=31),  # since a restore; see `nodes/surveys.py`
    column("history_at", Moment, "0", since=29),  # the last reading of `records/snapshots/history_clock.py`
    # Of a recreated instance (`model/instances/identity.py`).
    column("identity_uuid", Uuid, null=True, index=True, since=34),
    column("created_by", String(255), "", since=53),
    column("is_backup_waived", Boolean, "0", since=41),  # see `records/snapshots/unsaved_guests.py`
    column("protected_by", String(8), null=True, since=52),
    index("namespace", "created_at"),
    index("namespace", "name", since=14),
    index("namespace", "updated_at", since=4),
    index("node_id"),
    index("state", "updated_at"),
    index("state", "created_at", since=16),  # this and the next three: `records/instance_queries/instance_search.py`
    index("namespace", "state", "created_at", since=16),
    index("name", since=16),
    index("sleeping", "pause_reason", since=16),
)

table(
    "node_spawns",  # the latest request for a new node in each pool
    column("arch", String(16), primary_key=True),
    column("pool", String(16), primary_key=True),
    column("id", Uuid),
    column("state", String(16)),
    column("request", JSON),  # the placement request that found the pool full
    column("node", Name, null=True),
    column("error", Text, null=True),
    column("requested_at", Moment),
    column("deadline_at", Moment),  # until then, the pool gets no further node
    since=12,
)

table(
    "images",
    column("id", Uuid, primary_key=True),
    column("name", Name),
    column("format", String(8)),
    column("arch", String(16)),
    column("min_disk_gb", Amount),
    column("sha256", String(64), index=True),
    column("size_bytes", BigInteger),
    column("url", String(2000), ""),
    column("initrd_sha256", String(64), "", index=True),  # only for a kernel image
    column("initrd_size_bytes", BigInteger, "0"),
    column("initrd_url", String(2000), ""),
    column("created_at", Moment),
    column("removed_at", Moment, null=True),
    column("firmware", String(8), "bios", since=15),
    unique_while("live_name", "name", "removed_at IS NULL"),
    since=10,
)

table(
    "instance_discs",  # see `records/cdroms.py`
    column("instance_uuid", Uuid, primary_key=True),
    column("drive", Integer, primary_key=True, autoincrement=False),
    column("operation_uuid", Uuid, primary_key=True),
    column("image_id", Uuid, index=True),
    since=35,
)

table(
    "disk_snapshots",
    column("uuid", Uuid, primary_key=True),
    column("namespace", Name),
    column("name", Name),
    column("state", String(16)),
    column("instance_uuid", Uuid),
    column("instance_name", Name),
    column("operation_uuid", Uuid),
    *amounts(""),
    column("image", String(1000), ""),
    column("image_id", Uuid, null=True, index=True),
    column("firmware", String(8)),
    column("scheduled", Boolean),
    column("rotating", Boolean),
    column("frozen", Boolean),
    column("size_bytes", BigInteger),
    column("sha256", String(64)),
    column("variables_size_bytes", BigInteger),  # of UEFI; 0: there are none
    column("variables_sha256", String(64)),
    column("taken_at", Moment, null=True),
    column("created_at", Moment),
    column("descent", JSON, null=True, since=18),  # of the disk that it was taken of; NULL: unknown
    column("data_disks", JSON, null=True, since=21),
    column("guest_settings", JSON, null=True, since=34),  # see `snapshots/saved_guests.py`
    column("links", JSON, null=True, since=34),
    column("sums_bytes", BigInteger, "0", since=34),
    column("kept_disks", JSON, null=True, since=34),  # this and the next: what a hidden snapshot still has
    column("kept_bytes", BigInteger, "0", since=34),
    column("pinned", Boolean, "0", index=True, since=34),  # see `snapshots/snapshot_holds.py`
    column("verified_at", Moment, null=True, since=34),
    column("verify_requested_at", Moment, null=True, index=True, since=34),
    column("freeze_problem", String(255), null=True, index=True, since=48),
    column("required", Boolean, "0", since=52),  # this and the next four: `snapshots/required_snapshots.py`
    column("may_expire", Boolean, "0", since=52),
    column("release_at", Moment, null=True, index=True, since=52),
    column("wait_us", BigInteger, "0", since=52),
    column("counted_at", Moment, "0", since=52),
    index("namespace", "name"),
    index(*_BY_INSTANCE, "state", since=54, name="ix_disk_snapshots_instance_uuid_created_at"),
    index("state", "created_at"),
    index("created_at", since=16),
    index(*_BY_NAMESPACE, "state", since=54, name="ix_disk_snapshots_namespace_created_at"),
    index("instance_name", since=18),
    sa.CheckConstraint("pinned = 0 OR state <> 'deleted'", name="pinned"),
    since=15,
)

table(
    "snapshot_holds",
    column("holder", Name, primary_key=True),  # the uuid of a descendant, or the name of a reader
    column("snapshot_uuid", Uuid, primary_key=True),
    column("disk", Name, primary_key=True),
    column("expires_at", Moment, null=True),  # NULL: it lasts as long as the descendant
    index("snapshot_uuid", since=34),
    since=34,
)

table(
    "snapshot_checks",  # the last verification of each stored file
    column("snapshot_uuid", Uuid, primary_key=True),
    column("part", String(80), primary_key=True),
    column("disk", Name, null=True),  # whose blocks the file has; NULL for sums and variables
    column("checked_at", Moment),
    column("damage", String(16), null=True, index=True, since=34),
    since=34,
)

table(
    "snapshot_schedules",
    column("instance_uuid", Uuid, primary_key=True),
    column("every_us", BigInteger),
    column("offset_us", BigInteger),  # the instance's place within the interval
    column("keep", Integer),
    column("due_at", Moment),  # only a success moves it
    column("attempt_at", Moment, index=True),
    column("needed_bytes", BigInteger, "0", since=18),  # the size at which the last copy did not fit
    column("needed_at", Moment, "0", since=18),
    column("policy", Name, null=True, index=True, since=34),  # this and the next four: `policy_schedules.py`
    column("policy_window", String(80), "", since=34),
    column("covered_at", Moment, "0", since=34),
    column("saved_at", Moment, "0", since=34),
    column("opens_at", Moment, null=True, since=34),
    index("due_at", since=34),
    since=15,
)

table(
    "snapshot_policies",
    column("scope", Name, primary_key=True),  # a namespace, or `*` for the cluster
    column("every_seconds", Integer),
    column("keep", Integer),
    column("daily_window", String(11)),  # empty: at any time
    column("zone", String(64)),
    column("begins_at", Moment, "0", since=41),  # set in the policy of a new fleet
    column("exception", String(16), null=True, since=52),  # NULL unless it is weaker than the cluster's
    since=34,
)

table(
    "snapshot_hosts",
    column("marker", String(64), primary_key=True, was="mark"),  # the name of its file in SNAPSHOTS_PATH
    column("host", String(255)),
    column("seen_at", Moment),
    column("free_bytes", BigInteger, null=True, since=18),  # beyond that host's reservation
    column("problem", Text, null=True, since=41),  # why the host cannot use the store
    column("problem_at", Moment, "0", since=41),
    since=15,
)

table(
    "instance_tags",
    column("instance_uuid", Uuid, primary_key=True),
    column("tag", String(128), primary_key=True),
    column("value", String(1000), ""),
    index("tag", "value", since=16, mysql_length={"value": 128}),
)

table(
    "instance_addresses",  # MAC addresses, and the IP addresses that requests name (`networks/addresses.py`)
    column("network", Name, primary_key=True),  # empty for a MAC address
    column("address", String(39), primary_key=True),
    column("instance_uuid", Uuid),
    index("instance_uuid", since=27),
    since=15,
)

table(
    "shared_addresses",  # the further instances that have an address, or rely on it (`networks/addresses.py`)
    column("network", Name, primary_key=True),
    column("address", String(39), primary_key=True),
    column("instance_uuid", Uuid, primary_key=True),
    column("role", String(16), primary_key=True),
    index("instance_uuid"),
    index("role"),
    since=30,
)

table(
    "networks",
    column("node_network", Name, primary_key=True),
    column("name", Name),
    column("definition", JSON),  # a `ClusterNetwork`
    column("last_address", String(39), null=True),  # the next one is looked for after it
    column("second_last_address", String(39), null=True, since=28),  # the same for `second_range`
    column("created_at", Moment),
    since=27,
)

table(
    "rule_watches",  # the tags that the constraints of instances refer to (`records/instance_queries/watches.py`)
    column("tag_digest", String(32), primary_key=True),  # of the namespace, the key, and the value if one is asked for
    column("within_label", String(128), primary_key=True),  # empty: only on the instance's node
    column("instance_uuid", Uuid, primary_key=True, index=True),
    since=14,
)

table(
    "charges",
    column("id", RowId, primary_key=True, autoincrement=True),
    column("instance_uuid", Uuid),
    column("role", String(16)),
    column("node_id", BigInteger),
    column("namespace", Name),
    column("payer", Uuid, null=True),  # a claim; NULL if the cluster pays, and for an incoming charge
    *amounts("", DIMENSIONS),
    column("placed_at", Moment),
    column("settled_at", Moment, null=True),  # when the node confirmed the domain; NULL for a draft
    *amounts("grown_", since=2),  # growth in place, which samples before `grown_at` cannot include
    column("grown_at", Moment, null=True, since=2),
    *amounts("ahead_", since=5),  # the growth of a move under way, which the payer pays already
    column("gpus", Amount, "0", since=3),
    column("gpus_counted", Amount, "0", since=3),  # the part of `gpus` that is taken from the node's count
    column("gpu_kind", String(128), "", since=3),
    column("gpu_profile", String(16), "", since=3),
    column("sleepy", Boolean, "0", since=3),
    column("operation_uuid", Uuid, null=True, since=13),  # of an incoming charge: the move that holds it
    column("holdings", JSON, null=True, since=19),  # of `node_resources`; NULL: none
    *amounts("exclusive_", EXCLUSIVE_DIMENSIONS, since=20),  # dedicated vCPUs and huge pages, for its claim
    column("spare_disk_gb", Amount, "0", since=27),  # of a rescue or of a disk's move; no quota counts it
    sa.UniqueConstraint("instance_uuid", "role"),
    index("node_id", "placed_at"),
    index("payer"),
    index("namespace", "node_id", since=4),
)

table(
    "decision_bases",
    column("id", Uuid, primary_key=True),
    column("parent", Uuid, null=True),  # set for a checkpoint, which holds only the changed rows
    column("body", Blob),
    column("created_at", Moment, index=True),
)

table(
    "decisions",
    column("id", Uuid, primary_key=True),
    column("instance_uuid", Uuid, null=True, index=True),
    column("namespace", Name),
    column("reason", String(16)),
    column("outcome", String(16)),
    column("code", String(32), ""),
    column("node_id", BigInteger, null=True),
    column("seed", BigInteger),
    column("base_id", Uuid, null=True),
    column("changes", Blob),
    column("neighbours", Blob, null=True, since=4),  # the instances that rules and affinity could see
    column("mix", Blob, null=True, since=14),  # the recent requests, if the strategy uses them
    column("record", Blob),
    column("request", JSON),
    column("walk", JSON),
    column("summary", String(2000)),
    column("version", String(32)),
    column("created_at", Moment),
    index("namespace", "created_at"),
    index("created_at"),
    index("outcome", "created_at", since=16),
    index("namespace", "outcome", "created_at", since=16),
)

table(
    "events",
    column("id", RowId, primary_key=True, autoincrement=True),
    column("object_type", String(16)),
    column("object_id", String(63)),
    column("at", Moment, index=True),
    column("level", String(8), "info"),
    column("message", String(255)),
    column("payload", JSON),
    column("actor", String(255), null=True, since=9, was="done_by"),  # the payload's `by`; see `SIGN_IN_MARK`
    column("part", String(255), null=True, since=53),  # `records/history/event_parts.py`
    index("object_type", "object_id", "id"),
    sa.Index("ix_events_done_by_id", "actor", "id"),
    index("part", "id", since=53),
)

table(
    "former_names",  # `records/history/former_names.py`
    column("name", Name, primary_key=True),
    column("instance_uuid", Uuid, primary_key=True, index=True),
    column("namespace", Name),
    column("is_last", Boolean),
    since=53,
)

table(
    "forgotten_events",  # the number of events that retention deleted, so that counters never decrease
    column("message", String(255), primary_key=True),
    column("events", BigInteger),
    since=8,
)

table(
    "operations",
    column("uuid", Uuid, primary_key=True),
    column("kind", String(16)),
    column("state", String(16)),
    column("instance_uuid", Uuid),
    column("namespace", Name),
    column("node_id", BigInteger),
    column("step", String(32), ""),
    column("attempts", Integer, "0"),
    column("attempts_max", Integer, "5"),
    column("lease_owner", String(128), null=True),
    column("lease_number", BigInteger, "0"),  # grows with each lease; a write must name the current number
    column("lease_expires_at", Moment, null=True),
    column("next_attempt_at", Moment),
    column("error", Text, null=True),
    column("created_at", Moment),
    column("updated_at", Moment),
    column("finished_at", Moment, null=True),
    column("progress", String(255), "", since=10),  # such as "downloading debian-12: 43 %"
    column("params", JSON, null=True, since=12),  # arguments that depend on the kind
    column("cancel_requested_at", Moment, null=True, since=12),
    column("deadline_at", Moment, null=True, since=12),
    column("failed_lease", Amount, null=True, since=13),  # the last lease whose failure counted against the node
    column("waits_for", String(16), null=True, since=24),  # a `DiskWait`; the end of each attempt sets it
    column("requested_by", String(255), "", since=53),
    index("state", "next_attempt_at"),
    index("node_id", "state"),
    index(*_BY_INSTANCE, since=54, name="ix_operations_instance_uuid"),
    index(*_BY_NAMESPACE, since=54, name="ix_operations_namespace_created_at"),
    index("state", "created_at", since=16),
    index("namespace", "state", "created_at", since=16),
)

table(
    "tasks",
    column("id", Uuid, primary_key=True),
    column("kind", String(16)),
    column("node", Name),  # empty for the whole fleet
    column("state", String(16)),
    column("active", Boolean, null=True),  # NULL after the end, so that only running tasks collide
    column("reason", Text),
    column("started_by", String(255)),
    column("expected_seconds", BigInteger, null=True),
    column("details", JSON),
    column("params", JSON),
    column("lease_number", BigInteger, "0"),  # the lease number of the reconciler that advances it
    column("created_at", Moment),
    column("updated_at", Moment),
    column("deadline_at", Moment),
    column("finished_at", Moment, null=True),
    sa.UniqueConstraint("kind", "node", "active"),
    index("state", "created_at"),
    index("created_at", since=16),
    index("kind", "created_at", since=16),
    index("node", "created_at", since=16),
    since=12,
)

table(
    "maintenance_nodes",  # of the latest maintenance
    column("node", Name, primary_key=True),
    column("task_id", Uuid),
    column("state", String(16), index=True),
    column("state_at", Moment),
    column("why", Text),
    column("wave", Integer, null=True),
    column("drain_id", Uuid, null=True),
    column("reopens", Boolean, "0"),  # only the maintenance has cordoned it
    column("unmovable", JSON),
    since=22,
)

table(
    "maintenance_guests",  # those that a maintenance must start again
    column("instance_uuid", Uuid, primary_key=True),
    column("node", Name),
    column("released", Boolean, "0"),
    since=22,
)

table(
    "task_moves",
    column("task_id", Uuid, primary_key=True),
    column("position", Integer, primary_key=True, autoincrement=False),
    column("instance_uuid", Uuid),
    column("name", Name),
    column("namespace", Name),
    column("source", Name),
    column("destination", Name, null=True),
    column("state", String(16)),
    column("why", Text),
    column("operation_id", Uuid, null=True),
    column("attempts", Integer),
    column("retry_at", Moment),
    column("details", JSON),
    index("operation_id", since=16),
    since=12,
)

table(
    "fencings",
    column("id", Uuid, primary_key=True),
    column("node", Name),
    column("action", String(8)),
    column("state", String(16), index=True),
    column("requested_by", String(255)),
    column("reason", Text),
    column("power", String(8), null=True),
    column("outage_at", Moment, null=True, since=22),  # the node's last sample, if it was missing at the request
    column("power_before", String(8), null=True, since=33),
    column("task_id", Uuid, null=True),
    column("created_at", Moment),
    column("finished_at", Moment, null=True),
    index("node", "created_at"),
    index("created_at", since=16),
    since=14,
)

table(
    "node_blocks",  # `model/fencing/blocks.py`; a row outlives its node
    column("name", Name, primary_key=True),
    column("identity", String(255), ""),
    column("pools", JSON),
    column("addresses", JSON),
    column("state", String(16), index=True),
    column("entries", JSON),
    column("reason", Text),
    column("request_id", Uuid, ""),
    column("requested_at", Moment, null=True),
    column("lifts", BigInteger, "0"),
    column("revision", BigInteger, "0"),
    since=25,
)

table(
    "pool_identities",  # `nodes/pool_identities.py`
    column("node_id", BigInteger, primary_key=True, autoincrement=False),
    column("name", String(128), primary_key=True),  # as in `node_resources`
    column("storage", Name, ""),
    column("identity", String(255), ""),
    column("devices", Text),
    column("has_declared_total", Boolean, "0"),
    since=25,
)

table(
    "backtests",
    column("id", Uuid, primary_key=True),
    column("state", String(16)),
    column("active", Boolean, null=True, unique=True),  # NULL after the end, so that only running ones collide
    column("started_by", String(255)),
    column("request", JSON),
    column("progress_percent", Integer, "0"),
    column("report", JSON, null=True),
    column("error", Text, null=True),
    column("created_at", Moment),
    column("updated_at", Moment),  # the heartbeat of the API process that runs it
    since=14,
)

table(
    "idempotency_keys",
    column("namespace", Name, primary_key=True),
    column("idempotency_key", String(255), primary_key=True),
    column("digest", String(64)),
    column("status", Integer),
    column("answer", JSON),
    column("created_at", Moment, index=True),
)

table(
    "config",
    column("name", String(64), primary_key=True),
    column("value", String(1000)),
    column("updated_at", Moment),
    column("updated_by", String(255), "", since=6),
)

table(
    "summaries",  # what the reconciler has computed from the whole fleet (`records/control_plane/summaries.py`)
    column("name", String(64), primary_key=True),
    column("content", JSON, was="body"),
    column("updated_at", Moment),
    since=16,
)

table(
    "leases",
    column("name", String(64), primary_key=True),
    column("holder", String(128), ""),
    column("generation", BigInteger, "0", was="number"),  # incremented for each new holder
    column("expires_at", Moment, "0"),
)

table(
    "job_leases",  # like `leases`, for the API's account
    column("name", Name, primary_key=True),
    column("holder", String(255), ""),
    column("generation", BigInteger, "0", was="number"),
    column("expires_at", Moment, "0"),
    since=34,
)

table(
    "group_turns",  # `records/requests/group_turns.py`
    column("namespace", Name, primary_key=True),
    column("holder", String(36)),
    column("expires_at", Moment),
    since=27,
)

table(
    "writer_slots",  # `db/writer.py`; only Galera has rows
    column("slot", Integer, primary_key=True, autoincrement=False),
    column("member", Uuid),  # the writer's `wsrep_gcomm_uuid`
    column("address", String(255)),  # its entry in `wsrep_incoming_addresses`
    column("epoch", BigInteger),  # incremented for each new writer
    column("stamps", BigInteger, "0"),
    column("stamped_at", Moment),
    since=26,
)

table(
    "conditions",  # the columns are those of `Tracked` in `model/conditions/notification.py`
    column("id", String(255), primary_key=True),
    column("severity", String(16)),
    column("object", String(255)),
    column("sentence", Text),
    column("next_step", Text),
    column("is_planned", Boolean),
    column("started_at", Moment),
    column("counts_from", Moment),
    column("ended_at", Moment, null=True),
    column("told", String(16), null=True),
    column("told_at", Moment, null=True),
    since=32,
)

table(
    "condition_mutes",
    column("id", String(255), primary_key=True),  # of the condition
    column("ends_at", Moment),
    since=32,
)

table(
    "notifications",  # the messages that a target has not accepted yet
    column("id", RowId, primary_key=True, autoincrement=True),
    column("target", Name),  # its name, never its URL
    column("severity", String(16)),
    column("subject", Text),
    column("body", Text),
    column("created_at", Moment),
    column("attempts", Integer, "0"),
    column("next_attempt_at", Moment, null=True),  # NULL: given up
    column("error", Text, null=True),  # of the last attempt
    since=32,
)

table(
    "notification_tests",  # a row for each control host that `fleet notify test` has asked
    column("id", Uuid, primary_key=True),
    column("host", String(255), primary_key=True),
    column("created_at", Moment),
    column("results", JSON, null=True),  # NULL until the host has answered
    since=32,
)

table(
    "upgrades",  # one row; see `upgrades/record.py`
    column("id", Integer, primary_key=True, autoincrement=False),
    column("record", JSON),
    since=37,
)

table(
    "upgrade_digests",  # see `upgrades/changes.py`
    column("table_name", String(64), primary_key=True),
    column("chunk", Integer, primary_key=True, autoincrement=False),
    column("digests", JSON),
    since=37,
)
