"""The automatic return of a fenced node, and more facts of an outage."""

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, String

revision = "r0033"
down_revision = "r0032"


def upgrade() -> None:
    op.add_column("nodes", Column("shutdown_at", BigInteger))
    op.add_column("nodes", Column("fence_refusal", String(32)))
    op.add_column("nodes", Column("fence_refusal_outage_at", BigInteger))
    op.add_column("nodes", Column("return_state", String(16)))
    op.create_index("ix_nodes_return_state", "nodes", ["return_state"])
    op.add_column("nodes", Column("healthy_since", BigInteger))
    op.add_column("nodes", Column("failed_at", BigInteger))
    op.add_column("nodes", Column("has_failed_twice", Boolean, nullable=False, server_default="0"))
    op.add_column("fencings", Column("power_before", String(8)))
