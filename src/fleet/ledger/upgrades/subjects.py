"""How `changes.py` compares each table, and what a rollback does to a changed row.

A table or a column that is not named here is compared, and counts as forgotten. So no new feature goes unlisted.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from fleet.ledger.db.schema import metadata
from fleet.model.capacity.resources import DIMENSIONS, EXCLUSIVE_DIMENSIONS
from fleet.model.capacity.supply import Declarer


class Difference(StrEnum):
    ADDED = "added"
    CHANGED = "changed"
    REMOVED = "removed"


FORGOTTEN: Final = {
    Difference.ADDED: "it is forgotten; add it again",
    Difference.CHANGED: "the change is forgotten; repeat it",
    Difference.REMOVED: "it comes back; remove it again",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    kind: str
    names: tuple[str, ...] = ()  # the columns that name a row; by default its primary key
    where: str = "1 = 1"  # other rows count as absent
    ignored: Collection[str] = ()  # the columns that fleet derives, measures or learns from the nodes
    effects: Mapping[Difference, str] = field(default_factory=dict)  # instead of `FORGOTTEN`


NOT_COMPARED: Final = frozenset(
    {
        # samples, and what the nodes report
        *("node_metrics", "node_load", "node_gpus", "pool_identities", "snapshot_hosts"),
        # derived from rows that are compared
        *("charges", "cluster_capacity", "scheduler_node_capacity", "storages", "node_labels", "rule_watches"),
        *("instance_tags", "instance_addresses", "shared_addresses", "instance_discs", "task_moves"),
        *("snapshot_holds", "snapshot_checks", "snapshot_schedules", "maintenance_guests", "summaries", "conditions"),
        # history
        *("events", "forgotten_events", "decisions", "decision_bases", "fencings", "backtests", "idempotency_keys"),
        "people",
        # a rollback replays these
        "revocations",
        # the state of the daemons, and of the upgrade
        *("leases", "job_leases", "group_turns", "writer_slots", "node_spawns", "notifications", "notification_tests"),
        *("upgrades", "upgrade_digests"),
    }
)

_COUNTERS: Final = (
    *(f"used_{name}" for name in (*DIMENSIONS, "resources")),
    *(f"exclusive_{name}" for name in EXCLUSIVE_DIMENSIONS),
)
_SUBJECTS: Final = {
    "instances": Subject(
        kind="instance",
        names=("namespace", "name"),
        where="state <> 'deleted'",
        ignored=(
            *("guest", "error", "wait_reason", "pause_reason", "panicked", "next_size", "unconfirmed"),
            *("addresses_listed", "descent", "descent_at", "history_at"),
            *("decision_id", "placement_attempts"),
        ),
        effects={
            Difference.ADDED: "it is recorded again, without its history; if it has no guest yet, it is forgotten",
            Difference.CHANGED: "its guest stays as it is, and the ledger follows the domain",
            Difference.REMOVED: "it is listed again, without a guest; delete it again",
        },
    ),
    "disk_snapshots": Subject(
        kind="snapshot",
        names=("namespace", "name"),
        where="state = 'ready'",
        ignored=("rotating", "pinned", "verified_at", "verify_requested_at"),
        effects={
            Difference.ADDED: "its files stay, and it is listed again if the earlier release can read it",
            Difference.REMOVED: "it stays deleted, unless all its files are still there",
        },
    ),
    "images": Subject(
        kind="image",
        names=("name",),
        where="removed_at IS NULL",
        effects={
            Difference.ADDED: "it is forgotten; add it again, and repeat `rebuild-ledger`",
            Difference.REMOVED: "it is listed again, perhaps without its file; remove it again",
        },
    ),
    "nodes": Subject(
        kind="node",
        names=("name",),
        where="state <> 'deleted'",
        ignored=(
            *("state", "good_probes", "worker", "worker_since", "domain_differences", "daemon_release", "refused_at"),
            *("create_failures", "ranks_last_until", "consecutive_failures", "stopped_at", "shutdown_at", "heard_at"),
            *("fence_refusals", "fence_refusal", "fence_refusal_outage_at", "awaits_rebuild", "survey"),
            *("rival_domains", "last_sample", "last_sample_at", "return_state", "healthy_since", "failed_at"),
            "has_failed_twice",
        ),
        effects={Difference.ADDED: "it is forgotten, and its guests stay; add it again, and repeat `rebuild-ledger`"},
    ),
    "node_resources": Subject(kind="resource", where=f"declared_by = '{Declarer.API}'", ignored=("used",)),
    "node_blocks": Subject(
        kind="block",
        where="state <> 'none'",
        ignored=("identity", "pools", "addresses", "revision"),
        effects={
            Difference.ADDED: "fleet forgets it, but Ceph keeps it; first bring the node back, or unblock it",
            Difference.REMOVED: "the node may count as blocked again; check `fleet node show`",
        },
    ),
    "operations": Subject(
        kind="operation",
        names=("kind", "instance_uuid"),
        where="state IN ('pending', 'running')",
        effects={Difference.ADDED: "it is forgotten and not undone; let it end first"},
    ),
    "tasks": Subject(
        kind="task",
        names=("kind", "node"),
        where="state = 'running'",
        effects={Difference.ADDED: "it is forgotten; its finished moves stay"},
    ),
    "maintenance_nodes": Subject(kind="node in maintenance"),
    "namespaces": Subject(
        kind="namespace",
        where="deleted_at IS NULL",
        effects={Difference.REMOVED: "it comes back without its keys; remove it again"},
    ),
    "namespace_keys": Subject(
        kind="key",
        effects={
            Difference.CHANGED: "a new secret is forgotten, and the old one stays revoked; create the key again",
            Difference.REMOVED: "it stays deleted",
        },
    ),
    "identity_provider": Subject(
        kind="identity provider", names=("issuer",), effects={Difference.REMOVED: "it stays removed"}
    ),
    "grants": Subject(
        kind="grant",
        names=("namespace", "holder"),
        ignored=("subject",),
        effects={Difference.REMOVED: "it stays deleted"},
    ),
    "namespace_quotas": Subject(kind="quota", ignored=_COUNTERS),
    "namespace_claims": Subject(
        kind="claim", names=("namespace",), where="coverage_state = 'active'", ignored=(*_COUNTERS, "folded")
    ),
    "networks": Subject(kind="network", names=("name",), ignored=("last_address", "second_last_address")),
    "snapshot_policies": Subject(kind="snapshot policy"),
    "condition_mutes": Subject(kind="mute"),
    "config": Subject(kind="setting", ignored=("updated_by",)),
}


def by_table() -> dict[str, Subject]:
    others = {table: Subject(kind=f"row of {table}") for table in sorted(metadata.tables.keys() - _SUBJECTS.keys())}
    subjects = _SUBJECTS | others
    return {table: subject for table, subject in subjects.items() if table not in NOT_COMPARED}


def compared_columns(table: str, subject: Subject) -> list[str]:
    ignored = {"updated_at", *subject.ignored}
    return [column.name for column in metadata.tables[table].columns if column.name not in ignored]
