"""What a restored ledger must ask the nodes, and the last sample of a removed node."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, String

revision = "r0031"
down_revision = "r0030"


def upgrade() -> None:
    op.add_column("nodes", Column("survey", String(16)))
    op.create_index("ix_nodes_survey", "nodes", ["survey"])
    op.add_column("nodes", Column("rival_domains", JSON))
    op.add_column("nodes", Column("last_sample", JSON))
    op.add_column("nodes", Column("last_sample_at", BigInteger))
    op.add_column("instances", Column("unconfirmed", Boolean, nullable=False, server_default="0"))
    op.create_index("ix_instances_unconfirmed", "instances", ["unconfirmed"])
