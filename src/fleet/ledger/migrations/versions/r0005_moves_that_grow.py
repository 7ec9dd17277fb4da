"""Growth during a move."""

from fleet.ledger.migrations import derived

revision = "r0005"
down_revision = "r0004"


def upgrade() -> None:
    derived.add(5)
