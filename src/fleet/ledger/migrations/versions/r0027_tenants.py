"""What tenants may use: quotas, networks and ceilings."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Boolean, Column, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0027"
down_revision = "r0026"


def _add_networks() -> None:
    op.create_table(
        "networks",
        Column("node_network", String(63), primary_key=True),
        Column("name", String(63), nullable=False),
        Column("definition", JSON, nullable=False),
        Column("last_address", String(39)),
        Column("created_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.add_column("nodes", Column("awaits_rebuild", Boolean, nullable=False, server_default="0"))
    op.create_index("ix_nodes_awaits_rebuild", "nodes", ["awaits_rebuild"])


def upgrade() -> None:
    op.add_column("namespaces", Column("ceilings", JSON, nullable=True))
    op.add_column("instances", Column("rescue", JSON))
    op.create_index("ix_instance_addresses_instance_uuid", "instance_addresses", ["instance_uuid"])
    op.create_table(
        "group_turns",
        Column("namespace", String(63), primary_key=True),
        Column("holder", String(36), nullable=False),
        Column("expires_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    _add_networks()
    op.create_table(
        "namespace_quotas",
        Column("namespace", String(63), primary_key=True),
        Column("limits", JSON, nullable=False),
        Column("used_cpus", BigInteger, nullable=False, server_default="0"),
        Column("used_memory_mb", BigInteger, nullable=False, server_default="0"),
        Column("used_disk_gb", BigInteger, nullable=False, server_default="0"),
        Column("used_instances", BigInteger, nullable=False, server_default="0"),
        Column("used_resources", JSON, nullable=False),
        Column("updated_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.add_column("charges", Column("spare_disk_gb", BigInteger, nullable=False, server_default="0"))
