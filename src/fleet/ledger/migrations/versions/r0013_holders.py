"""A reserved charge names its operation."""

from alembic import op
from sqlalchemy import BigInteger, Column

from fleet.ledger.db.schema import Uuid

revision = "r0013"
down_revision = "r0012"


def upgrade() -> None:
    op.add_column("charges", Column("operation_uuid", Uuid, nullable=True))
    op.add_column("operations", Column("failed_lease", BigInteger, nullable=True))
    op.create_index("ix_instances_namespace_state", "instances", ["namespace", "state"])
