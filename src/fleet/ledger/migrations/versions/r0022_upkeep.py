"""The load of guests, maintenances, fencing attempts and backups. Earlier releases ignore all of it."""

from alembic import op
from sqlalchemy import BigInteger, Column, LargeBinary
from sqlalchemy.dialects.mysql import LONGBLOB

revision = "r0022"
down_revision = "r0021"


def upgrade() -> None:
    blob = LargeBinary().with_variant(LONGBLOB(), "mysql", "mariadb")
    op.add_column("node_metrics", Column("guest_loads", blob, nullable=True))
    op.add_column("node_metrics", Column("guest_loads_at", BigInteger, nullable=True))
    op.add_column("nodes", Column("heard_at", BigInteger, nullable=True))
    op.add_column("fencings", Column("outage_at", BigInteger, nullable=True))


def downgrade() -> None:
    op.drop_column("fencings", "outage_at")
    op.drop_column("nodes", "heard_at")
    op.drop_column("node_metrics", "guest_loads_at")
    op.drop_column("node_metrics", "guest_loads")
