"""Keep only the features that describe a host."""

revision = "r0040"
down_revision = "r0039"


def upgrade() -> None:
    pass
