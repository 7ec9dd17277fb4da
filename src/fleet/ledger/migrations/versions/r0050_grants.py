"""The identity provider, the people who have signed in, and the roles that people and groups are granted."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, String, Text

from fleet.ledger.db.schema import TABLE_OPTIONS, RowId

revision = "r0050"
down_revision = "r0049"

INDEXES = (
    ("grants", ["holder", "kind", "namespace", "issuer"], True),
    ("grants", ["namespace", "id"], False),
    ("grants", ["subject"], False),
    ("people", ["subject", "issuer"], True),
    ("people", ["had_grant", "last_seen_at"], False),
)


def upgrade() -> None:
    op.create_table(
        "identity_provider",
        Column("id", String(36), primary_key=True),
        Column("issuer", String(255), nullable=False),
        Column("client_id", String(255), nullable=False),
        Column("client_secret", Text, nullable=True),
        Column("url", String(255), nullable=False),
        Column("scopes", JSON, nullable=False),
        Column("groups_claim", String(255), nullable=False),
        Column("ca_certificate", Text, nullable=True),
        Column("updated_at", BigInteger, nullable=False),
        if_not_exists=True,
        **TABLE_OPTIONS,
    )
    op.create_table(
        "grants",
        Column("id", String(36), primary_key=True),
        Column("issuer", String(255), nullable=False),
        Column("kind", String(16), nullable=False),
        Column("holder", String(255), nullable=False),
        Column("namespace", String(63), nullable=False),
        Column("role", String(16), nullable=False),
        Column("tag", String(1129), nullable=True),
        Column("subject", String(255), nullable=True),
        Column("suspended", Boolean, nullable=False, server_default="0"),
        Column("created_at", BigInteger, nullable=False),
        Column("created_by", Text, nullable=False),
        if_not_exists=True,
        **TABLE_OPTIONS,
    )
    op.create_table(
        "people",
        Column("id", RowId, primary_key=True, autoincrement=True),
        Column("subject", String(255), nullable=False),
        Column("issuer", String(255), nullable=False),
        Column("email", String(255), nullable=True),
        Column("group_names", JSON, nullable=False),
        Column("had_grant", Boolean, nullable=False),
        Column("first_seen_at", BigInteger, nullable=False),
        Column("last_seen_at", BigInteger, nullable=False),
        if_not_exists=True,
        **TABLE_OPTIONS,
    )
    for table, columns, unique in INDEXES:
        op.create_index(f"ix_{table}_{'_'.join(columns)}", table, columns, unique=unique, if_not_exists=True)
