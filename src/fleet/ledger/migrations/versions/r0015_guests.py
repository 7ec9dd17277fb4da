"""Guests that people can keep. Earlier releases ignore the new tables and leave the new columns at their defaults."""

from alembic import op
from sqlalchemy import Column, String

revision = "r0015"
down_revision = "r0014"


def upgrade() -> None:
    op.add_column("images", Column("firmware", String(8), nullable=False, server_default="bios"))


def downgrade() -> None:
    op.drop_column("images", "firmware")
