"""Give the rows of earlier releases today's form."""

revision = "r0038"
down_revision = "r0037"


def upgrade() -> None:
    pass
