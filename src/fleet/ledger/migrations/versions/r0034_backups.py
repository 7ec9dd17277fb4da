"""Chains of snapshots and their verification."""

from alembic import op
from sqlalchemy import DDL, JSON, BigInteger, Column, Integer, String

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0034"
down_revision = "r0033"


def upgrade() -> None:
    _add_chains()
    _add_policies()
    _add_recreates()


def _add_recreates() -> None:
    op.add_column("disk_snapshots", Column("guest_settings", JSON))
    op.add_column("instances", Column("identity_uuid", String(36)))
    op.create_index("ix_instances_identity_uuid", "instances", ["identity_uuid"])


def _add_chains() -> None:
    op.add_column("disk_snapshots", Column("links", JSON))
    op.add_column("disk_snapshots", Column("sums_bytes", BigInteger, nullable=False, server_default="0"))
    op.add_column("disk_snapshots", Column("kept_disks", JSON))
    op.add_column("disk_snapshots", Column("kept_bytes", BigInteger, nullable=False, server_default="0"))
    # SQLite can add a CHECK only as a part of a new column, and MariaDB can name one only outside a column.
    column = "pinned BOOLEAN NOT NULL DEFAULT '0'"
    check = "CONSTRAINT ck_disk_snapshots_pinned CHECK (pinned = 0 OR state <> 'deleted')"
    joiner = " " if op.get_context().dialect.name == "sqlite" else ", ADD "
    statement = f"ALTER TABLE disk_snapshots ADD COLUMN {column}{joiner}{check}"
    op.execute(DDL(statement))  # type: ignore[no-untyped-call]  # SQLAlchemy does not annotate it
    op.create_index("ix_disk_snapshots_pinned", "disk_snapshots", ["pinned"])
    op.add_column("disk_snapshots", Column("verified_at", BigInteger))
    op.add_column("disk_snapshots", Column("verify_requested_at", BigInteger))
    op.create_index("ix_disk_snapshots_verify_requested_at", "disk_snapshots", ["verify_requested_at"])
    op.add_column("snapshot_hosts", Column("knows_chains_at", BigInteger))
    op.create_table(
        "snapshot_holds",
        Column("holder", String(63), primary_key=True),
        Column("snapshot_uuid", String(36), primary_key=True),
        Column("disk", String(63), primary_key=True),
        Column("expires_at", BigInteger, nullable=True),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_snapshot_holds_snapshot_uuid", "snapshot_holds", ["snapshot_uuid"])
    op.create_table(
        "snapshot_checks",
        Column("snapshot_uuid", String(36), primary_key=True),
        Column("part", String(80), primary_key=True),
        Column("disk", String(63), nullable=True),
        Column("checked_at", BigInteger, nullable=False),
        Column("damage", String(16), nullable=True),
        **TABLE_OPTIONS,
    )
    op.create_index("ix_snapshot_checks_damage", "snapshot_checks", ["damage"])
    op.create_table(
        "job_leases",
        Column("name", String(63), primary_key=True),
        Column("holder", String(255), nullable=False, server_default=""),
        Column("number", BigInteger, nullable=False, server_default="0"),
        Column("expires_at", BigInteger, nullable=False, server_default="0"),
        **TABLE_OPTIONS,
    )


def _add_policies() -> None:
    op.create_table(
        "snapshot_policies",
        Column("scope", String(63), primary_key=True),
        Column("every_seconds", Integer, nullable=False),
        Column("keep", Integer, nullable=False),
        Column("daily_window", String(11), nullable=False),
        Column("zone", String(64), nullable=False),
        **TABLE_OPTIONS,
    )
    op.add_column("snapshot_schedules", Column("policy", String(63)))
    op.add_column("snapshot_schedules", Column("policy_window", String(80), nullable=False, server_default=""))
    op.add_column("snapshot_schedules", Column("covered_at", BigInteger, nullable=False, server_default="0"))
    op.add_column("snapshot_schedules", Column("saved_at", BigInteger, nullable=False, server_default="0"))
    op.add_column("snapshot_schedules", Column("opens_at", BigInteger))
    op.create_index("ix_snapshot_schedules_policy", "snapshot_schedules", ["policy"])
    op.create_index("ix_snapshot_schedules_due_at", "snapshot_schedules", ["due_at"])
