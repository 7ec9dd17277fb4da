"""Work on real hosts. Earlier releases leave the new columns at their defaults, which mean "unknown"."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column

revision = "r0018"
down_revision = "r0017"


def upgrade() -> None:
    op.add_column("instances", Column("descent", JSON, nullable=True))
    op.add_column("instances", Column("descent_at", BigInteger, nullable=False, server_default="0"))
    op.add_column("disk_snapshots", Column("descent", JSON, nullable=True))


def downgrade() -> None:
    op.drop_column("disk_snapshots", "descent")
    op.drop_column("instances", "descent_at")
    op.drop_column("instances", "descent")
