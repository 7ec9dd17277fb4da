"""A key has a role, and may have a tag. A read-only key becomes a viewer."""

from alembic import op
from sqlalchemy import Column, String, inspect

revision = "r0049"
down_revision = "r0048"


def upgrade() -> None:
    present = {column["name"] for column in inspect(op.get_bind()).get_columns("namespace_keys")}
    if "role" not in present:
        op.add_column("namespace_keys", Column("role", String(16), nullable=False, server_default="owner"))
    if "tag" not in present:
        op.add_column("namespace_keys", Column("tag", String(1129), nullable=True))
    if "read_only" in present:
        op.execute("UPDATE namespace_keys SET role = 'viewer' WHERE read_only = 1")
        op.drop_column("namespace_keys", "read_only")
