"""The sessions of people."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, String, Text

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0051"
down_revision = "r0050"


def upgrade() -> None:
    op.create_table(
        "sessions",
        Column("id", String(64), primary_key=True),
        Column("provider_id", String(36), nullable=False),
        Column("client", String(16), nullable=False),
        Column("secret_digest", String(64)),
        Column("person", JSON),
        Column("grant_ids", JSON),
        Column("first_claims", JSON),
        Column("refresh_token", Text),
        Column("created_at", BigInteger, nullable=False),
        Column("expires_at", BigInteger, nullable=False),
        Column("confirmed_at", BigInteger, nullable=False),
        Column("check_at", BigInteger),
        Column("ended_by", String(16)),
        if_not_exists=True,
        **TABLE_OPTIONS,
    )
    for name in ("secret_digest", "expires_at", "check_at"):
        op.create_index(f"ix_sessions_{name}", "sessions", [name], if_not_exists=True)
