"""The first schema."""

from alembic import op

from fleet.ledger.migrations import derived

revision = "r0001"
down_revision = None


def upgrade() -> None:
    derived.add(1)
    op.create_index("ix_charges_namespace", "charges", ["namespace"], if_not_exists=True)  # until r0004
    op.execute("INSERT INTO cluster_capacity (id, updated_at) VALUES (1, 0)")
