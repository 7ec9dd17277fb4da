"""Dedicated cores, huge pages and PCI devices."""

from alembic import op
from sqlalchemy import BigInteger, Column, String

revision = "r0020"
down_revision = "r0019"

TABLES = ("charges", "namespace_claims")
COLUMNS = ("exclusive_cpus", "exclusive_memory_mb")


def upgrade() -> None:
    for table in TABLES:
        for name in COLUMNS:
            op.add_column(table, Column(name, BigInteger, nullable=False, server_default="0"))

    with op.batch_alter_table("node_resources") as resources:
        resources.alter_column("part", type_=String(512), existing_nullable=False)
