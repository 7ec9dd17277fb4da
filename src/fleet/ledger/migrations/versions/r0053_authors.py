"""Operations and instances store their authors, and the audit log finds objects by their names."""

from typing import Any

from alembic import op
from sqlalchemy import Boolean, Column, String, inspect, text

from fleet.ledger.db.schema import TABLE_OPTIONS, Name, Uuid
from fleet.ledger.migrations import rewriting

revision = "r0053"
down_revision = "r0052"

KEEP_NAME = text("""
    INSERT INTO former_names (name, instance_uuid, namespace, is_last)
    SELECT :name, uuid, namespace, 0 FROM instances WHERE uuid = :uuid
        AND NOT EXISTS (SELECT 1 FROM former_names WHERE name = :name AND instance_uuid = :uuid)
""")


def upgrade() -> None:
    _add_column("operations", Column("requested_by", String(255), nullable=False, server_default=""))
    _add_column("instances", Column("created_by", String(255), nullable=False, server_default=""))
    _add_column("events", Column("part", String(255), nullable=True))
    if "ix_events_part_id" not in {index["name"] for index in inspect(op.get_bind()).get_indexes("events")}:
        op.create_index("ix_events_part_id", "events", ["part", "id"])
    op.create_table(
        "former_names",
        Column("name", Name, primary_key=True),
        Column("instance_uuid", Uuid, primary_key=True),
        Column("namespace", Name, nullable=False),
        Column("is_last", Boolean, nullable=False),
        if_not_exists=True,
        **TABLE_OPTIONS,
    )
    op.create_index("ix_former_names_instance_uuid", "former_names", ["instance_uuid"], if_not_exists=True)
    # An empty author meant that fleet had begun the work on its own.
    op.execute("UPDATE fencings SET requested_by = 'recovery' WHERE requested_by = ''")
    op.execute("UPDATE tasks SET started_by = 'recovery' WHERE started_by = ''")
    rewriting.rewrite(
        "events",
        _with_part,
        key=["id"],
        columns=["object_type", "object_id", "message"],
        documents=["payload"],
        where="part IS NULL AND (actor IS NOT NULL OR (object_type = 'cluster' AND object_id = 'config'))",
    )
    updates = "message = 'instance updated'"
    for rows in rewriting.batches("events", key=["id"], columns=["object_id"], documents=["payload"], where=updates):
        for row in rows:
            if "name" in row["payload"].get("changed", ()):
                op.get_bind().execute(KEEP_NAME, {"name": row["payload"]["before"]["name"], "uuid": row["object_id"]})


def _add_column(table: str, column: Column[str]) -> None:
    if column.name not in {present["name"] for present in inspect(op.get_bind()).get_columns(table)}:
        op.add_column(table, column)


def _with_part(event: rewriting.Row) -> dict[str, Any] | None:
    payload = event["payload"]
    if payload.get("name") and "snapshot" in payload:
        part = f"snapshot:{payload['name']}"
    elif payload.get("name") and event["message"].startswith("network "):
        part = f"network:{payload['name']}"
    elif payload.get("key"):
        is_setting = (event["object_type"], event["object_id"]) == ("cluster", "config")
        part = f"{'setting' if is_setting else 'key'}:{payload['key']}"
    elif payload.get("image"):
        part = f"image:{payload['image']}"
    else:
        return None
    return {"part": part.lower()[:255]}
