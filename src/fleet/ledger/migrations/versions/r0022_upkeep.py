"""The load of guests, maintenances, fencing attempts and backups."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, Integer, LargeBinary, String, Text
from sqlalchemy.dialects.mysql import LONGBLOB

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0022"
down_revision = "r0021"


def upgrade() -> None:
    blob = LargeBinary().with_variant(LONGBLOB(), "mysql", "mariadb")
    op.add_column("node_metrics", Column("guest_loads", blob, nullable=True))
    op.add_column("node_metrics", Column("guest_loads_at", BigInteger, nullable=True))
    op.add_column("nodes", Column("heard_at", BigInteger, nullable=True))
    op.add_column("fencings", Column("outage_at", BigInteger, nullable=True))
    op.create_table(
        "maintenance_nodes",
        Column("node", String(63), primary_key=True),
        Column("task_id", String(36), nullable=False),
        Column("state", String(16), nullable=False),
        Column("state_at", BigInteger, nullable=False),
        Column("why", Text, nullable=False),
        Column("wave", Integer, nullable=True),
        Column("drain_id", String(36), nullable=True),
        Column("reopens", Boolean, nullable=False, server_default="0"),
        Column("unmovable", JSON, nullable=False),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_maintenance_nodes_state", "maintenance_nodes", ["state"])
    op.create_table(
        "maintenance_guests",
        Column("instance_uuid", String(36), primary_key=True),
        Column("node", String(63), nullable=False),
        Column("released", Boolean, nullable=False, server_default="0"),
        **TABLE_OPTIONS,
    )
