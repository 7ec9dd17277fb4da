"""Conditions, their mutes, and the messages about them."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, Integer, String, Text

from fleet.ledger.db.schema import TABLE_OPTIONS, RowId

revision = "r0032"
down_revision = "r0031"


def upgrade() -> None:
    op.create_table(
        "conditions",
        Column("id", String(255), primary_key=True),
        Column("severity", String(16), nullable=False),
        Column("object", String(255), nullable=False),
        Column("sentence", Text, nullable=False),
        Column("next_step", Text, nullable=False),
        Column("is_planned", Boolean, nullable=False),
        Column("started_at", BigInteger, nullable=False),
        Column("counts_from", BigInteger, nullable=False),
        Column("ended_at", BigInteger, nullable=True),
        Column("told", String(16), nullable=True),
        Column("told_at", BigInteger, nullable=True),
        **TABLE_OPTIONS,
    )
    op.create_table(
        "condition_mutes",
        Column("id", String(255), primary_key=True),
        Column("ends_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.create_table(
        "notifications",
        Column("id", RowId, primary_key=True, autoincrement=True),
        Column("target", String(63), nullable=False),
        Column("severity", String(16), nullable=False),
        Column("subject", Text, nullable=False),
        Column("body", Text, nullable=False),
        Column("created_at", BigInteger, nullable=False),
        Column("attempts", Integer, nullable=False, server_default="0"),
        Column("next_attempt_at", BigInteger, nullable=True),
        Column("error", Text, nullable=True),
        **TABLE_OPTIONS,
    )
    op.create_table(
        "notification_tests",
        Column("id", String(36), primary_key=True),
        Column("host", String(255), primary_key=True),
        Column("created_at", BigInteger, nullable=False),
        Column("results", JSON, nullable=True),
        **TABLE_OPTIONS,
    )
