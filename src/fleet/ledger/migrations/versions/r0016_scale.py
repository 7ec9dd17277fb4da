"""Large fleets."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0016"
down_revision = "r0015"

LIST_INDEXES = (
    ("instances", "state", "created_at"),
    ("instances", "namespace", "state", "created_at"),
    ("instances", "name"),
    ("instances", "sleeping", "pause_reason"),
    ("operations", "state", "created_at"),
    ("operations", "namespace", "state", "created_at"),
    ("decisions", "outcome", "created_at"),
    ("decisions", "namespace", "outcome", "created_at"),
    ("disk_snapshots", "created_at"),
    ("disk_snapshots", "namespace", "created_at"),
    ("tasks", "created_at"),
    ("tasks", "kind", "created_at"),
    ("tasks", "node", "created_at"),
    ("task_moves", "operation_id"),
    ("fencings", "created_at"),
    ("namespace_claims", "created_at"),
    ("namespace_claims", "folded"),
)


def upgrade() -> None:
    _add_list_indexes()
    _create_summaries()


def _add_list_indexes() -> None:
    for table, *columns in LIST_INDEXES:
        op.create_index("_".join(("ix", table, *columns)), table, columns)
    op.create_index("ix_instance_tags_tag_value", "instance_tags", ["tag", "value"], mysql_length={"value": 128})


def _create_summaries() -> None:
    op.create_table(
        "summaries",
        Column("name", String(64), primary_key=True),
        Column("body", JSON, nullable=False),
        Column("updated_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
