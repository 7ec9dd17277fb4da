"""The cursor of a network's second range. Earlier releases ignore it."""

from alembic import op
from sqlalchemy import Column, String

revision = "r0028"
down_revision = "r0027"


def upgrade() -> None:
    op.add_column("networks", Column("second_last_address", String(39)))


def downgrade() -> None:
    op.drop_column("networks", "second_last_address")
