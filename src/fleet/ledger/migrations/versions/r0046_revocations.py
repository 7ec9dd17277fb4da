"""The record of revocations, and suspended keys. An existing ledger has not recorded its earlier revocations."""

from uuid import uuid4

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, String, inspect, text

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0046"
down_revision = "r0045"

ADD_GAP = text("""
    INSERT INTO revocations (kind, subject, ends_at) SELECT 'gap', :name, 0 FROM namespaces
    WHERE name = 'system' AND NOT EXISTS (SELECT 1 FROM revocations)
""")


def upgrade() -> None:
    op.create_table(
        "revocations",
        Column("kind", String(32), primary_key=True),
        Column("subject", String(255), primary_key=True),
        Column("ends_at", BigInteger, primary_key=True, autoincrement=False),
        if_not_exists=True,
        **TABLE_OPTIONS,
    )
    if "suspended" not in {column["name"] for column in inspect(op.get_bind()).get_columns("namespace_keys")}:
        op.add_column("namespace_keys", Column("suspended", Boolean, nullable=False, server_default="0"))
    op.get_bind().execute(ADD_GAP, {"name": uuid4().hex})
