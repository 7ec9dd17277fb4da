"""Keep only the features that describe a host, and drop what else told the release of a daemon."""

from typing import Any

from alembic import op
from sqlalchemy import inspect

from fleet.ledger.migrations.rewriting import Row, rewrite

revision = "r0040"
down_revision = "r0039"

HOST_FEATURES = frozenset(
    {
        "clock",
        "e1000e",
        "filter",
        "guest_os",
        "io_thread",
        "network_limits",
        "sata",
        "secure_boot",
        "snapshots",
        "tpm",
        "uefi",
        "vmxnet3",
    }
)
WORKER_FLAGS = frozenset({"resizes", "forks", "evacuates", "updates", "announces_stop"})  # true of every worker
GUEST_FLAGS = {"uefi": "has_uefi", "tpm": "had_tpm", "snapshots": "own_disk", "new_machine_id": "has_new_machine_id"}


def upgrade() -> None:
    rewrite("nodes", _node, key=("id",), documents=("worker",), where="worker IS NOT NULL")
    has_features = "JSON_EXTRACT(guest, '$.features') IS NOT NULL OR JSON_EXTRACT(request, '$.features') IS NOT NULL"
    rewrite("instances", _instance, key=("uuid",), documents=("guest", "request"), where=has_features)
    rewrite("node_spawns", _spawn, key=("arch", "pool"), documents=("request",))
    op.execute("UPDATE nodes SET fence_refusal = NULL WHERE fence_refusal = 'old_worker'")
    rewrite("summaries", _obstacles, key=("name",), documents=("content",), where="name = 'recovery_obstacles'")
    # 0.1.0 has written the cancel of a migration only to its step.
    op.execute("""
        UPDATE operations SET cancel_requested_at = updated_at
        WHERE state IN ('pending', 'running') AND kind = 'migrate' AND step = 'cancel' AND cancel_requested_at IS NULL
    """)
    # The reconciler computes these again. Until then, their readers do without them.
    for name, newest_key in (("node_troubles", "undeletable"), ("broken_constraints", "by_namespace")):
        op.execute(f"DELETE FROM summaries WHERE name = '{name}' AND JSON_EXTRACT(content, '$.{newest_key}') IS NULL")
    if "knows_chains_at" in {column["name"] for column in inspect(op.get_bind()).get_columns("snapshot_hosts")}:
        op.drop_column("snapshot_hosts", "knows_chains_at")


def _node(row: Row) -> Row | None:
    if not row["worker"]:
        return None
    worker = {name: value for name, value in _with_host_features(row["worker"]).items() if name not in WORKER_FLAGS}
    return None if worker == row["worker"] else {"worker": worker}


def _obstacles(row: Row) -> Row:
    return {"content": {node: refusal for node, refusal in row["content"].items() if refusal[0] != "old_worker"}}


def _spawn(row: Row) -> Row:
    return {"request": _with_host_features(row["request"])}


def _instance(row: Row) -> Row:
    changes = {}
    if "features" in row["request"]:
        changes["request"] = _with_host_features(row["request"])
    if "features" in (row["guest"] or {}):
        changes["guest"] = _with_own_facts(row["guest"], row["request"])
    return changes


def _with_host_features(document: dict[str, Any]) -> dict[str, Any]:
    if "features" not in document:
        return document
    return {**document, "features": [name for name in document["features"] if name in HOST_FEATURES]}


def _with_own_facts(guest: dict[str, Any], request: dict[str, Any]) -> dict[str, Any]:
    """The features of the guest's devices need no fact of their own: they follow from its `virtual_hardware`."""
    facts = dict(guest)
    features = facts.pop("features")
    facts |= {fact: True for feature, fact in GUEST_FLAGS.items() if feature in features}
    if "portable_seed" in features:
        facts["seed_version"] = 5
    elif "gateway_routes" in features:
        facts["seed_version"] = 4 if request.get("interfaces") else 3
    elif "addresses" in features:
        facts["seed_version"] = 2
    return facts
