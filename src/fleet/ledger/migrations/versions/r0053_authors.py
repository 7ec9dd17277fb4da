"""Operations and instances store their authors, and what fleet has begun on its own names the part that did."""

from alembic import op
from sqlalchemy import Column, String, inspect

revision = "r0053"
down_revision = "r0052"


def upgrade() -> None:
    _add_column("operations", Column("requested_by", String(255), nullable=False, server_default=""))
    _add_column("instances", Column("created_by", String(255), nullable=False, server_default=""))
    op.execute("UPDATE fencings SET requested_by = 'recovery' WHERE requested_by = ''")
    op.execute("UPDATE tasks SET started_by = 'recovery' WHERE started_by = ''")


def _add_column(table: str, column: Column[str]) -> None:
    if column.name not in {present["name"] for present in inspect(op.get_bind()).get_columns(table)}:
        op.add_column(table, column)
