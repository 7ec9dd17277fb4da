"""What an operation waits for, and the move of a disk."""

from alembic import op
from sqlalchemy import JSON, Column, String

revision = "r0024"
down_revision = "r0023"

COLUMNS = (("operations", "waits_for", String(16)), ("instances", "disk_move", JSON()))


def upgrade() -> None:
    for table, name, kind in COLUMNS:
        op.add_column(table, Column(name, kind, nullable=True))
