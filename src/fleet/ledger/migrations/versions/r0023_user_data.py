"""Safeguards for the data of users. Earlier releases leave the new columns NULL."""

from alembic import op
from sqlalchemy import JSON, Column

revision = "r0023"
down_revision = "r0022"

COLUMNS = (("instances", "disk_ids", JSON),)


def upgrade() -> None:
    for table, name, kind in COLUMNS:
        op.add_column(table, Column(name, kind, nullable=True))


def downgrade() -> None:
    for table, name, _ in COLUMNS:
        op.drop_column(table, name)
