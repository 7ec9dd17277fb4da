"""Large fleets. Earlier releases ignore the new indexes and tables, and leave the new columns at their defaults."""

from alembic import op

revision = "r0016"
down_revision = "r0015"


def upgrade() -> None:
    _add_list_indexes()


def downgrade() -> None:
    _drop_list_indexes()


def _add_list_indexes() -> None:
    op.create_index("ix_instances_created_at", "instances", ["created_at"])
    op.create_index("ix_operations_created_at", "operations", ["created_at"])


def _drop_list_indexes() -> None:
    op.drop_index("ix_operations_created_at", "operations")
    op.drop_index("ix_instances_created_at", "instances")
