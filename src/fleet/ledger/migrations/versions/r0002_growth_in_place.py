"""Growth of a charge on its node."""

from functools import partial

from fleet.ledger.migrations import derived

revision = "r0002"
down_revision = "r0001"
upgrade = partial(derived.add, 2)
downgrade = partial(derived.drop, 2)
