"""Store each fact as what it is. Up to 0.5.0, some were stored in a form that earlier releases could read.

Each step says what that form was, and is safe to repeat. A step that drops its source first checks that it exists.
"""

from alembic import op
from sqlalchemy import Boolean, Column, inspect, text

from fleet.ledger.db.statements import Sql
from fleet.ledger.migrations.rewriting import Row, rewrite

revision = "r0039"
down_revision = "r0038"

KEY_COLUMNS = """namespace, name, key_hash, created_at, expires_at, selector, former_hash, former_created_at,
    former_ends_at"""
FLEET_SUMMARY = ("since", "nodes", "totals")
WAIT_WORDING = {
    "lock": "waits for the lock on its disk",
    "storage": "waits for its node's storage",
    "survey": "waits because the ledger was restored",
}


def upgrade() -> None:
    _merge_keys()
    _name_iso_format()
    _name_instance_states()
    _name_waits()
    _name_tasks_and_moves()
    _merge_gpu_counts()
    rewrite("nodes", _worker, key=("id",), documents=("worker",), where="worker IS NOT NULL")


def _has_table(table: str) -> bool:
    return inspect(op.get_bind()).has_table(table)


def _has_column(table: str, name: str) -> bool:
    return any(column["name"] == name for column in inspect(op.get_bind()).get_columns(table))


def _merge_keys() -> None:
    """Read-only keys had their own table. Of two keys with one name, the ordinary one counted until it expired."""
    if not _has_table("read_only_keys"):
        return
    if not _has_column("namespace_keys", "read_only"):
        op.add_column("namespace_keys", Column("read_only", Boolean, nullable=False, server_default="0"))
    delete_expired_namesakes = Sql("""
        DELETE FROM namespace_keys WHERE expires_at <= {now} AND EXISTS (
            SELECT 1 FROM read_only_keys r
            WHERE r.namespace = namespace_keys.namespace AND r.name = namespace_keys.name)
    """)
    delete_expired_namesakes.run(op.get_bind())
    op.execute(f"""
        INSERT INTO namespace_keys ({KEY_COLUMNS}, read_only) SELECT {KEY_COLUMNS}, 1 FROM read_only_keys r
        WHERE NOT EXISTS (SELECT 1 FROM namespace_keys k WHERE k.namespace = r.namespace AND k.name = r.name)
    """)
    op.drop_table("read_only_keys")


def _name_iso_format() -> None:
    """An ISO image had the format `raw` and a flag, as had the copy of its row that answers a repeated request."""
    if not _has_column("images", "is_iso"):
        return
    op.execute("UPDATE images SET format = 'iso' WHERE is_iso = 1")
    has_flag = "JSON_EXTRACT(answer, '$.is_iso') IS NOT NULL"
    rewrite(
        "idempotency_keys", _image_answer, key=("namespace", "idempotency_key"), documents=("answer",), where=has_flag
    )
    op.drop_column("images", "is_iso")


def _image_answer(row: Row) -> Row:
    answer = dict(row["answer"])
    if answer.pop("is_iso"):
        answer["format"] = "iso"
    return {"answer": answer}


def _name_instance_states() -> None:
    """A pending instance was `creating` without a node. 0.1.0 changed a state, and left the flags of the former one."""
    op.execute("UPDATE instances SET state = 'pending' WHERE state = 'creating' AND node_id IS NULL")
    op.execute("UPDATE instances SET sleeping = 0 WHERE sleeping = 1 AND state <> 'stopped'")
    op.execute("""
        UPDATE instances SET pause_reason = NULL, panicked = 0
        WHERE state <> 'running' AND (pause_reason IS NOT NULL OR panicked = 1)
    """)


def _name_waits() -> None:
    """Before 0.5.0, often only the error of a move's operation named the cause of its wait."""
    name_cause = text("""
        UPDATE operations SET waits_for = :cause WHERE waits_for IS NULL AND INSTR(error, :wording) = 1
            AND uuid IN (SELECT operation_id FROM task_moves WHERE state = 'moving')
    """)
    for cause, wording in WAIT_WORDING.items():
        op.get_bind().execute(name_cause, {"cause": cause, "wording": wording})


def _name_tasks_and_moves() -> None:
    """A maintenance was a drain without a node, and a skipped move was a cancelled one with a flag."""
    op.execute("UPDATE tasks SET kind = 'maintenance' WHERE kind = 'drain' AND node = ''")
    rewrite("task_moves", _move, key=("task_id", "position"), documents=("details",), where="state = 'cancelled'")
    rewrite("tasks", _rebalance, key=("id",), documents=("params",), where="kind = 'rebalance'")


def _move(row: Row) -> Row | None:
    details = dict(row["details"])
    return {"state": "skipped", "details": details} if details.pop("skipped", False) else None


def _rebalance(row: Row) -> Row | None:
    """Only the reconciler of 0.1.0 read this summary of the fleet."""
    params = {name: value for name, value in row["params"].items() if name not in FLEET_SUMMARY}
    return None if params == row["params"] else {"params": params}


def _merge_gpu_counts() -> None:
    """GPUs that a node only counts had their own table, in which the empty profile meant whole cards."""
    if not _has_table("node_gpu_pools"):
        return
    of_profile = "'gpus:' || profile" if op.get_bind().dialect.name == "sqlite" else "CONCAT('gpus:', profile)"
    op.execute(f"""
        REPLACE INTO node_resources (node_id, name, part, total, used, declared_by, updated_at)
        SELECT node_id, CASE profile WHEN '' THEN 'gpus' ELSE {of_profile} END, '', total, used, 'api', updated_at
        FROM node_gpu_pools
    """)
    op.drop_table("node_gpu_pools")


def _worker(row: Row) -> Row | None:
    """The newer fields of a node's migration endpoint lay beside `landing`, and only if they were set."""
    worker = dict(row["worker"] or {})
    if not worker.get("landing"):
        return None
    endpoint = {"shared_cpus": "", "unshared_cells": [], "pools": {}, "network_access": {}, **worker["landing"]}
    endpoint |= worker.pop("landing_cpus", {})
    endpoint["pools"] = worker.pop("landing_pools", endpoint["pools"])
    endpoint["network_access"] = worker.pop("landing_access", endpoint["network_access"])
    return {"worker": worker | {"landing": endpoint}}
