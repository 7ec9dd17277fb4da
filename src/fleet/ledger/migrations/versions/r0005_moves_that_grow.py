"""Growth during a move."""

from functools import partial

from fleet.ledger.migrations import derived

revision = "r0005"
down_revision = "r0004"
upgrade = partial(derived.add, 5)
downgrade = partial(derived.drop, 5)
