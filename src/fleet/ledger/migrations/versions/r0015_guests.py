"""Guests that people can keep."""

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, Integer, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0015"
down_revision = "r0014"


def _add_addresses() -> None:
    op.create_table(
        "instance_addresses",
        Column("network", String(63), primary_key=True),
        Column("address", String(39), primary_key=True),
        Column("instance_uuid", String(36), nullable=False),
        **TABLE_OPTIONS,
    )
    op.add_column("instances", Column("addresses_listed", String(16), nullable=False, server_default="no"))


def _create_disk_snapshots() -> None:
    op.create_table(
        "disk_snapshots",
        Column("uuid", String(36), primary_key=True),
        Column("namespace", String(63), nullable=False),
        Column("name", String(63), nullable=False),
        Column("state", String(16), nullable=False),
        Column("instance_uuid", String(36), nullable=False),
        Column("instance_name", String(63), nullable=False),
        Column("operation_uuid", String(36), nullable=False),
        Column("cpus", BigInteger, nullable=False, server_default="0"),
        Column("memory_mb", BigInteger, nullable=False, server_default="0"),
        Column("disk_gb", BigInteger, nullable=False, server_default="0"),
        Column("image", String(1000), nullable=False, server_default=""),
        Column("image_id", String(36), nullable=True),
        Column("firmware", String(8), nullable=False),
        Column("scheduled", Boolean, nullable=False),
        Column("rotating", Boolean, nullable=False),
        Column("frozen", Boolean, nullable=False),
        Column("size_bytes", BigInteger, nullable=False),
        Column("sha256", String(64), nullable=False),
        Column("variables_size_bytes", BigInteger, nullable=False),
        Column("variables_sha256", String(64), nullable=False),
        Column("taken_at", BigInteger, nullable=True),
        Column("created_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_disk_snapshots_image_id", "disk_snapshots", ["image_id"])
    op.create_index("ix_disk_snapshots_namespace_name", "disk_snapshots", ["namespace", "name"])
    op.create_index("ix_disk_snapshots_instance_uuid_created_at", "disk_snapshots", ["instance_uuid", "created_at"])
    op.create_index("ix_disk_snapshots_state_created_at", "disk_snapshots", ["state", "created_at"])
    op.create_table(
        "snapshot_schedules",
        Column("instance_uuid", String(36), primary_key=True),
        Column("every_us", BigInteger, nullable=False),
        Column("offset_us", BigInteger, nullable=False),
        Column("keep", Integer, nullable=False),
        Column("due_at", BigInteger, nullable=False),
        Column("attempt_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_snapshot_schedules_attempt_at", "snapshot_schedules", ["attempt_at"])
    op.create_table(
        "snapshot_hosts",
        Column("mark", String(64), primary_key=True),
        Column("host", String(255), nullable=False),
        Column("seen_at", BigInteger, nullable=False),
        **TABLE_OPTIONS,
    )


def upgrade() -> None:
    _create_disk_snapshots()
    _add_halts()
    _add_addresses()
    op.add_column("images", Column("firmware", String(8), nullable=False, server_default="bios"))


def _add_halts() -> None:
    op.add_column("instances", Column("pause_reason", String(16), nullable=True))
    op.add_column("instances", Column("panicked", Boolean, nullable=False, server_default="0"))
