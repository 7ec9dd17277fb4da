"""Placement promises."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, Integer, String, Text, UniqueConstraint

from fleet.ledger.db.schema import TABLE_OPTIONS, Blob, Uuid

revision = "r0014"
down_revision = "r0013"


def _create_backtests() -> None:
    op.create_table(
        "backtests",
        Column("id", Uuid, primary_key=True),
        Column("state", String(16), nullable=False),
        Column("active", Boolean, nullable=True),
        Column("started_by", String(255), nullable=False),
        Column("request", JSON, nullable=False),
        Column("progress_percent", Integer, nullable=False, server_default="0"),
        Column("report", JSON, nullable=True),
        Column("error", Text, nullable=True),
        Column("created_at", BigInteger, nullable=False),
        Column("updated_at", BigInteger, nullable=False),
        UniqueConstraint("active", name="uq_backtests_active"),
        **TABLE_OPTIONS,
    )


def upgrade() -> None:
    _create_backtests()
    op.add_column("instances", Column("revision", BigInteger, nullable=False, server_default="0"))
    op.add_column("instances", Column("protected", Boolean, nullable=False, server_default="0"))
    op.add_column("instances", Column("user_data_sha256", String(64), nullable=True))
    op.create_index("ix_instances_namespace_name", "instances", ["namespace", "name"])
    op.add_column("cluster_capacity", Column("growths", BigInteger, nullable=False, server_default="0"))
    op.add_column("cluster_capacity", Column("last_tight_growth", BigInteger, nullable=False, server_default="0"))
    op.create_table(
        "rule_watches",
        Column("tag_digest", String(32), primary_key=True),
        Column("within_label", String(128), primary_key=True),
        Column("instance_uuid", Uuid, primary_key=True),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_rule_watches_instance_uuid", "rule_watches", ["instance_uuid"])
    op.add_column("instances", Column("watches_listed", Boolean, nullable=False, server_default="0"))
    op.create_index(
        "ix_instances_namespace_state_watches_listed", "instances", ["namespace", "state", "watches_listed"]
    )
    op.drop_index("ix_instances_namespace_state", "instances")
    op.add_column("nodes", Column("stopped_at", BigInteger, nullable=True))
    op.add_column("nodes", Column("fence_refusals", JSON, nullable=True))
    op.create_table(
        "fencings",
        Column("id", String(36), primary_key=True),
        Column("node", String(63), nullable=False),
        Column("action", String(8), nullable=False),
        Column("state", String(16), nullable=False),
        Column("requested_by", String(255), nullable=False),
        Column("reason", Text, nullable=False),
        Column("power", String(8), nullable=True),
        Column("task_id", String(36), nullable=True),
        Column("created_at", BigInteger, nullable=False),
        Column("finished_at", BigInteger, nullable=True),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_fencings_state", "fencings", ["state"])
    op.create_index("ix_fencings_node_created_at", "fencings", ["node", "created_at"])
    op.add_column("decisions", Column("mix", Blob, nullable=True))
