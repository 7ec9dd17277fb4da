"""GPUs, and the memory of instances that sleep when idle."""

from alembic import op
from sqlalchemy import BigInteger, Column, String

from fleet.ledger.db.schema import TABLE_OPTIONS
from fleet.ledger.migrations import derived

revision = "r0003"
down_revision = "r0002"


def upgrade() -> None:
    derived.add(3)
    op.create_table(  # r0039 drops it
        "node_gpu_pools",
        Column("node_id", BigInteger, primary_key=True, autoincrement=False),
        Column("profile", String(16), primary_key=True),
        Column("total", BigInteger, nullable=False, server_default="0"),
        Column("used", BigInteger, nullable=False, server_default="0"),
        Column("updated_at", BigInteger, nullable=False),
        if_not_exists=True,
        **TABLE_OPTIONS,
    )
    op.create_index("ix_node_gpu_pools_updated_at", "node_gpu_pools", ["updated_at"])
