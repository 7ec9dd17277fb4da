"""The nodes' addresses towards Ceph, their blocks, and their pools there."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, String, Text

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0025"
down_revision = "r0024"


def upgrade() -> None:
    op.create_table(
        "node_blocks",
        Column("name", String(63), primary_key=True),
        Column("identity", String(255), nullable=False, server_default=""),
        Column("pools", JSON, nullable=False),
        Column("addresses", JSON, nullable=False),
        Column("state", String(16), nullable=False),
        Column("entries", JSON, nullable=False),
        Column("reason", Text, nullable=False),
        Column("request_id", String(36), nullable=False, server_default=""),
        Column("requested_at", BigInteger, nullable=True),
        Column("lifts", BigInteger, nullable=False, server_default="0"),
        Column("revision", BigInteger, nullable=False, server_default="0"),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_node_blocks_state", "node_blocks", ["state"])
    op.create_table(
        "pool_identities",
        Column("node_id", BigInteger, primary_key=True, autoincrement=False),
        Column("name", String(128), primary_key=True),
        Column("storage", String(63), nullable=False, server_default=""),
        Column("identity", String(255), nullable=False, server_default=""),
        Column("devices", Text, nullable=False),
        Column("has_declared_total", Boolean, nullable=False, server_default="0"),
        **TABLE_OPTIONS,
    )
