"""The first schema."""

from functools import partial

from fleet.ledger.migrations import derived

revision = "r0001"
down_revision = None
upgrade = partial(derived.add, 1)
downgrade = partial(derived.drop, 1)
