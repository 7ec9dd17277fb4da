"""Work with other tools."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0017"
down_revision = "r0016"


def upgrade() -> None:
    _create_read_only_keys()
    op.add_column("instances", Column("shakenfist_request", JSON, nullable=True))


def _create_read_only_keys() -> None:
    op.create_table(
        "read_only_keys",
        Column("namespace", String(63), primary_key=True),
        Column("name", String(63), primary_key=True),
        Column("key_hash", String(255), nullable=False),
        Column("created_at", BigInteger, nullable=False),
        Column("expires_at", BigInteger, nullable=True),
        Column("selector", String(16), nullable=False, server_default=""),
        Column("former_hash", String(255), nullable=False, server_default=""),
        Column("former_created_at", BigInteger, nullable=True),
        Column("former_ends_at", BigInteger, nullable=True),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_read_only_keys_expires_at", "read_only_keys", ["expires_at"])
