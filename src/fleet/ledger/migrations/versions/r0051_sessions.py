"""The sessions of people."""

revision = "r0051"
down_revision = "r0050"


def upgrade() -> None:
    pass
