"""Data disks and storage pools. Earlier releases leave the new columns NULL."""

from alembic import op
from sqlalchemy import JSON, Column

revision = "r0021"
down_revision = "r0020"

COLUMNS = (("instances", "unconfirmed_disks"), ("disk_snapshots", "data_disks"))


def upgrade() -> None:
    for table, name in COLUMNS:
        op.add_column(table, Column(name, JSON, nullable=True))


def downgrade() -> None:
    op.execute("DELETE FROM node_resources WHERE declared_by = 'pools'")
    for table, name in COLUMNS:
        op.drop_column(table, name)
