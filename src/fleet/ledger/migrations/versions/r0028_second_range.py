"""The cursor of a network's second range."""

from alembic import op
from sqlalchemy import Column, String

revision = "r0028"
down_revision = "r0027"


def upgrade() -> None:
    op.add_column("networks", Column("second_last_address", String(39)))
