"""Safeguards for the data of users."""

from alembic import op
from sqlalchemy import JSON, Column

revision = "r0023"
down_revision = "r0022"

COLUMNS = (("instances", "disk_ids", JSON),)


def upgrade() -> None:
    for table, name, kind in COLUMNS:
        op.add_column(table, Column(name, kind, nullable=True))
