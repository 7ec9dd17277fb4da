"""Counts of the events that retention deleted."""

from functools import partial

from fleet.ledger.migrations import derived

revision = "r0008"
down_revision = "r0007"
upgrade = partial(derived.add, 8)
downgrade = partial(derived.drop, 8)
