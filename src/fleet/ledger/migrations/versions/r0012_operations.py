"""Day-to-day operations: resize, fork, drain, evacuation, rebalancing and waiting for capacity."""

import sqlalchemy as sa
from alembic import op

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0012"
down_revision = "r0011"


def _create_tasks() -> None:
    op.create_table(
        "tasks",
        sa.Column("id", sa.String(36), primary_key=True),
        sa.Column("kind", sa.String(16), nullable=False),
        sa.Column("node", sa.String(63), nullable=False),
        sa.Column("state", sa.String(16), nullable=False),
        sa.Column("active", sa.Boolean, nullable=True),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("started_by", sa.String(255), nullable=False),
        sa.Column("expected_seconds", sa.BigInteger, nullable=True),
        sa.Column("details", sa.JSON, nullable=False),
        sa.Column("params", sa.JSON, nullable=False),
        sa.Column("lease_number", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("created_at", sa.BigInteger, nullable=False),
        sa.Column("updated_at", sa.BigInteger, nullable=False),
        sa.Column("deadline_at", sa.BigInteger, nullable=False),
        sa.Column("finished_at", sa.BigInteger, nullable=True),
        sa.UniqueConstraint("kind", "node", "active", name="uq_tasks_kind_node_active"),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_tasks_state_created_at", "tasks", ["state", "created_at"])
    op.create_table(
        "task_moves",
        sa.Column("task_id", sa.String(36), primary_key=True),
        sa.Column("position", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("instance_uuid", sa.String(36), nullable=False),
        sa.Column("name", sa.String(63), nullable=False),
        sa.Column("namespace", sa.String(63), nullable=False),
        sa.Column("source", sa.String(63), nullable=False),
        sa.Column("destination", sa.String(63), nullable=True),
        sa.Column("state", sa.String(16), nullable=False),
        sa.Column("why", sa.Text, nullable=False),
        sa.Column("operation_id", sa.String(36), nullable=True),
        sa.Column("attempts", sa.Integer, nullable=False),
        sa.Column("retry_at", sa.BigInteger, nullable=False),
        sa.Column("details", sa.JSON, nullable=False),
        **TABLE_OPTIONS,
    )


def upgrade() -> None:
    op.add_column("instances", sa.Column("sleeping", sa.Boolean, nullable=False, server_default="0"))
    _create_tasks()
    _add_waiting()
    op.add_column("instances", sa.Column("lost_from", sa.String(16), nullable=True))
    op.add_column("instances", sa.Column("next_size", sa.JSON, nullable=True))
    op.add_column("operations", sa.Column("params", sa.JSON, nullable=True))
    op.add_column("operations", sa.Column("cancel_requested_at", sa.BigInteger, nullable=True))
    op.add_column("operations", sa.Column("deadline_at", sa.BigInteger, nullable=True))
    op.create_table(
        "node_load",
        sa.Column("slot", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("node_id", sa.BigInteger, primary_key=True, autoincrement=False, index=True),
        sa.Column("began_at", sa.BigInteger, nullable=False),
        sa.Column("readings", sa.Integer, nullable=False),
        sa.Column("cpu", sa.Numeric(20, 3), nullable=True),
        sa.Column("memory", sa.Numeric(20, 3), nullable=True),
        **TABLE_OPTIONS,
    )


def _add_waiting() -> None:
    op.add_column("instances", sa.Column("wait_deadline_at", sa.BigInteger, nullable=True))
    op.add_column("instances", sa.Column("wait_reason", sa.Text, nullable=True))
    op.create_table(
        "node_spawns",
        sa.Column("arch", sa.String(16), primary_key=True),
        sa.Column("pool", sa.String(16), primary_key=True),
        sa.Column("id", sa.String(36), nullable=False),
        sa.Column("state", sa.String(16), nullable=False),
        sa.Column("request", sa.JSON, nullable=False),
        sa.Column("node", sa.String(63), nullable=True),
        sa.Column("error", sa.Text, nullable=True),
        sa.Column("requested_at", sa.BigInteger, nullable=False),
        sa.Column("deadline_at", sa.BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
