"""GPUs, and the memory of instances that sleep when idle."""

from fleet.ledger.migrations import derived

revision = "r0003"
down_revision = "r0002"


def upgrade() -> None:
    derived.add(3)
