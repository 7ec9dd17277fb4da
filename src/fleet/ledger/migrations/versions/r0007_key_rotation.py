"""The former secret of a rotated key."""

from fleet.ledger.migrations import derived

revision = "r0007"
down_revision = "r0006"


def upgrade() -> None:
    derived.add(7)
