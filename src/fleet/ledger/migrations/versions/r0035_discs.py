"""ISO images, and the discs in the drives of instances."""

from alembic import op
from sqlalchemy import Boolean, Column, Integer, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0035"
down_revision = "r0034"


def upgrade() -> None:
    op.add_column("images", Column("is_iso", Boolean, nullable=False, server_default="0"))
    op.create_table(
        "instance_discs",
        Column("instance_uuid", String(36), primary_key=True),
        Column("drive", Integer, primary_key=True, autoincrement=False),
        Column("operation_uuid", String(36), primary_key=True),
        Column("image_id", String(36), nullable=False),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_instance_discs_image_id", "instance_discs", ["image_id"])
