"""Guests that people can keep. Earlier releases ignore the new tables and leave the new columns at their defaults."""

from alembic import op
from sqlalchemy import Boolean, Column, String

revision = "r0015"
down_revision = "r0014"


def upgrade() -> None:
    _add_halts()
    op.add_column("images", Column("firmware", String(8), nullable=False, server_default="bios"))


def downgrade() -> None:
    _drop_halts()
    op.drop_column("images", "firmware")


def _add_halts() -> None:
    op.add_column("instances", Column("pause_reason", String(16), nullable=True))
    op.add_column("instances", Column("panicked", Boolean, nullable=False, server_default="0"))


def _drop_halts() -> None:
    op.drop_column("instances", "panicked")
    op.drop_column("instances", "pause_reason")
