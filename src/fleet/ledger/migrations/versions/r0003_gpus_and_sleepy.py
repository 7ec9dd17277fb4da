"""GPUs, and the memory of instances that sleep when idle."""

from functools import partial

from fleet.ledger.migrations import derived

revision = "r0003"
down_revision = "r0002"
upgrade = partial(derived.add, 3)
downgrade = partial(derived.drop, 3)
