"""The record of each upgrade."""

revision = "r0037"
down_revision = "r0036"


def upgrade() -> None:
    pass
