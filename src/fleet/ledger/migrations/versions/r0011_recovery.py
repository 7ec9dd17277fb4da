"""What fleet needs to recover from failures of nodes, and one disk counter for each shared storage."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, Integer, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0011"
down_revision = "r0010"


def upgrade() -> None:
    op.add_column("nodes", Column("domain_differences", JSON, nullable=True))
    op.add_column("instances", Column("origin", String(16), nullable=False, server_default="created"))
    op.add_column("nodes", Column("consecutive_failures", Integer, nullable=False, server_default="0"))
    op.create_table(
        "storages",
        Column("name", String(63), primary_key=True),
        Column("used_disk_gb", BigInteger, nullable=False, server_default="0"),
        Column("pending_disk_gb", BigInteger, nullable=False, server_default="0"),
        Column("total_disk_gb", BigInteger, nullable=False, server_default="0"),
        Column("updated_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.add_column("scheduler_node_capacity", Column("storage", String(63), nullable=False, server_default=""))
    op.create_index("ix_scheduler_node_capacity_storage", "scheduler_node_capacity", ["storage"])
