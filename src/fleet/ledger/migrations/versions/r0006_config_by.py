"""The author of each cluster-wide setting."""

from fleet.ledger.migrations import derived

revision = "r0006"
down_revision = "r0005"


def upgrade() -> None:
    derived.add(6)
