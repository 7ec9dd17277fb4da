"""Work on real hosts."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column

revision = "r0018"
down_revision = "r0017"


def upgrade() -> None:
    op.add_column("instances", Column("descent", JSON, nullable=True))
    op.add_column("instances", Column("descent_at", BigInteger, nullable=False, server_default="0"))
    op.add_column("disk_snapshots", Column("descent", JSON, nullable=True))
    op.create_index("ix_disk_snapshots_instance_name", "disk_snapshots", ["instance_name"])
    op.add_column("snapshot_hosts", Column("free_bytes", BigInteger, nullable=True))
    op.add_column("snapshot_schedules", Column("needed_bytes", BigInteger, nullable=False, server_default="0"))
    op.add_column("snapshot_schedules", Column("needed_at", BigInteger, nullable=False, server_default="0"))
