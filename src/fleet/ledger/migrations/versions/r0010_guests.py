"""Real guests: images, workers' reports on nodes and guests, the progress of operations, and failures of nodes."""

from alembic import op
from sqlalchemy import JSON, BigInteger, Column, Computed, Integer, String, UniqueConstraint

from fleet.ledger.db.schema import TABLE_OPTIONS

revision = "r0010"
down_revision = "r0009"

COLUMNS = (
    ("nodes", "worker", JSON),
    ("nodes", "worker_since", BigInteger),
    ("instances", "image_id", String(36)),
    ("instances", "guest", JSON),
)


def upgrade() -> None:
    op.create_table(
        "images",
        Column("id", String(36), primary_key=True),
        Column("name", String(63), nullable=False),
        Column("format", String(8), nullable=False),
        Column("arch", String(16), nullable=False),
        Column("min_disk_gb", BigInteger, nullable=False),
        Column("sha256", String(64), nullable=False, index=True),
        Column("size_bytes", BigInteger, nullable=False),
        Column("url", String(2000), nullable=False, server_default=""),
        Column("initrd_sha256", String(64), nullable=False, server_default="", index=True),
        Column("initrd_size_bytes", BigInteger, nullable=False, server_default="0"),
        Column("initrd_url", String(2000), nullable=False, server_default=""),
        Column("created_at", BigInteger, nullable=False),
        Column("removed_at", BigInteger, nullable=True),
        Column(
            "live_name",
            String(63),
            Computed("CASE WHEN removed_at IS NULL THEN name ELSE NULL END", persisted=True),
            nullable=True,
        ),
        UniqueConstraint("live_name", name="uq_images_live_name"),
        **TABLE_OPTIONS,
    )
    for table, name, kind in COLUMNS:
        op.add_column(table, Column(name, kind, nullable=True))
    op.create_index("ix_instances_image_id", "instances", ["image_id"])
    op.add_column("operations", Column("progress", String(255), nullable=False, server_default=""))
    op.add_column("nodes", Column("create_failures", Integer, nullable=False, server_default="0"))
    op.add_column("nodes", Column("ranks_last_until", BigInteger, nullable=True))
    op.create_index("ix_nodes_ranks_last_until", "nodes", ["ranks_last_until"])
