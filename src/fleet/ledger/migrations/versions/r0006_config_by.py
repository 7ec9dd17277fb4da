"""The author of each cluster-wide setting."""

from functools import partial

from fleet.ledger.migrations import derived

revision = "r0006"
down_revision = "r0005"
upgrade = partial(derived.add, 6)
downgrade = partial(derived.drop, 6)
