"""The writer among the members of a Galera cluster, and fleet's own cordons."""

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, Integer, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0026"
down_revision = "r0025"


def upgrade() -> None:
    # On Galera, the first connection has created it, and `online_ddl` skips this statement.
    op.create_table(
        "writer_slots",
        Column("slot", Integer, primary_key=True, autoincrement=False),
        Column("member", String(36), nullable=False),
        Column("address", String(255), nullable=False),
        Column("epoch", BigInteger, nullable=False),
        Column("stamps", BigInteger, nullable=False, server_default="0"),
        Column("stamped_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.add_column("nodes", Column("auto_cordoned", Boolean, nullable=False, server_default="0"))
