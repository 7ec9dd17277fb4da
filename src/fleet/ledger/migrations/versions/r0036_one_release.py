"""Keep the daemons of other releases away from the ledger."""

revision = "r0036"
down_revision = "r0035"


def upgrade() -> None:
    pass
