"""The nodes' addresses towards Ceph, and their blocks. Earlier releases ignore the table."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, String, Text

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


def downgrade() -> None:
    op.drop_table("node_blocks")
