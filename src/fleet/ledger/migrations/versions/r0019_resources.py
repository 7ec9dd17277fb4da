"""Limited resources and their quotas."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, Integer, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0019"
down_revision = "r0018"


def upgrade() -> None:
    op.create_table(
        "node_resources",
        Column("node_id", BigInteger, primary_key=True, autoincrement=False),
        Column("name", String(128), primary_key=True),
        Column("part", String(128), primary_key=True),
        Column("total", BigInteger, nullable=False, server_default="0"),
        Column("used", BigInteger, nullable=False, server_default="0"),
        Column("whole", Boolean, nullable=False, server_default="0"),
        Column("cell", Integer, nullable=True),
        Column("shared", String(128), nullable=False, server_default=""),
        Column("declared_by", String(8), nullable=False, server_default=""),
        Column("updated_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_node_resources_updated_at", "node_resources", ["updated_at"])
    op.add_column("charges", Column("holdings", JSON, nullable=True))
    op.add_column("namespace_claims", Column("limit_resources", JSON, nullable=True))
