"""The former secret of a rotated key."""

from functools import partial

from fleet.ledger.migrations import derived

revision = "r0007"
down_revision = "r0006"
upgrade = partial(derived.add, 7)
downgrade = partial(derived.drop, 7)
