"""Data disks and storage pools."""

from alembic import op
from sqlalchemy import JSON, Column

revision = "r0021"
down_revision = "r0020"

COLUMNS = (("instances", "unconfirmed_disks"), ("disk_snapshots", "data_disks"))


def upgrade() -> None:
    for table, name in COLUMNS:
        op.add_column(table, Column(name, JSON, nullable=True))
