"""Store each fact as what it is."""

revision = "r0039"
down_revision = "r0038"


def upgrade() -> None:
    pass
