"""Growth of a charge on its node."""

from fleet.ledger.migrations import derived

revision = "r0002"
down_revision = "r0001"


def upgrade() -> None:
    derived.add(2)
