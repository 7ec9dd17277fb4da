"""What fleet needs to recover from failures of nodes."""

from __future__ import annotations

from alembic import op
from sqlalchemy import Column, Integer

revision = "r0011"
down_revision = "r0010"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the columns."""
    op.add_column("nodes", Column("consecutive_failures", Integer, nullable=False, server_default="0"))


def downgrade() -> None:
    """Drop the columns."""
    op.drop_column("nodes", "consecutive_failures")
