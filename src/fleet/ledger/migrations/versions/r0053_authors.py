"""The authors of operations."""

revision = "r0053"
down_revision = "r0052"


def upgrade() -> None:
    pass
