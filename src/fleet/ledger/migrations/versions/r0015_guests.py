"""Guests that people can keep. Earlier releases ignore the new tables and leave the new columns at their defaults."""

from alembic import op
from sqlalchemy import Boolean, Column, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0015"
down_revision = "r0014"


def _add_addresses() -> None:
    op.create_table(
        "instance_addresses",
        Column("network", String(63), primary_key=True),
        Column("address", String(39), primary_key=True),
        Column("instance_uuid", String(36), nullable=False),
        **TABLE_OPTIONS,
    )
    op.add_column("instances", Column("addresses_listed", String(16), nullable=False, server_default="no"))


def upgrade() -> None:
    _add_halts()
    _add_addresses()
    op.add_column("images", Column("firmware", String(8), nullable=False, server_default="bios"))


def downgrade() -> None:
    op.drop_column("instances", "addresses_listed")
    op.drop_table("instance_addresses")
    _drop_halts()
    op.drop_column("images", "firmware")


def _add_halts() -> None:
    op.add_column("instances", Column("pause_reason", String(16), nullable=True))
    op.add_column("instances", Column("panicked", Boolean, nullable=False, server_default="0"))


def _drop_halts() -> None:
    op.drop_column("instances", "panicked")
    op.drop_column("instances", "pause_reason")
