"""Instances can be changed in place. Earlier releases ignore the new columns and leave them at their defaults."""

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, String

revision = "r0014"
down_revision = "r0013"


def upgrade() -> None:
    op.add_column("instances", Column("revision", BigInteger, nullable=False, server_default="0"))
    op.add_column("instances", Column("protected", Boolean, nullable=False, server_default="0"))
    op.add_column("instances", Column("user_data_sha256", String(64), nullable=True))
    op.create_index("ix_instances_namespace_name", "instances", ["namespace", "name"])


def downgrade() -> None:
    op.drop_index("ix_instances_namespace_name", "instances")
    op.drop_column("instances", "user_data_sha256")
    op.drop_column("instances", "protected")
    op.drop_column("instances", "revision")
