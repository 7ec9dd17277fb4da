"""Counts of the events that retention deleted."""

from fleet.ledger.migrations import derived

revision = "r0008"
down_revision = "r0007"


def upgrade() -> None:
    derived.add(8)
