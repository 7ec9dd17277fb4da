"""The identity provider, and the roles that people and groups are granted."""

revision = "r0050"
down_revision = "r0049"


def upgrade() -> None:
    pass
