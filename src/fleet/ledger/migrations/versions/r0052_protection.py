"""What the admin has protected, and the cluster's minimum of snapshots."""

revision = "r0052"
down_revision = "r0051"


def upgrade() -> None:
    pass
