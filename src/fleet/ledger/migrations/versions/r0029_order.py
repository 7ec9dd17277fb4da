"""The clock of a disk's history, and what has left a node since its sample."""

from alembic import op
from sqlalchemy import BigInteger, Column

revision = "r0029"
down_revision = "r0028"

_DEPARTED = ("cpus", "memory_mb", "sampled_memory_mb", "sampled_disk_gb", "at")


def upgrade() -> None:
    op.add_column("instances", Column("history_at", BigInteger, nullable=False, server_default="0"))
    for name in _DEPARTED:
        column = Column(f"departed_{name}", BigInteger, nullable=False, server_default="0")
        op.add_column("scheduler_node_capacity", column)
