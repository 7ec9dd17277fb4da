"""Four indexes get the columns with which a list finds the page of a tag without reading rows.

They keep their names, so that each FORCE INDEX works before and after.
"""

from alembic import op
from sqlalchemy import DDL, inspect

revision = "r0054"
down_revision = "r0053"

WIDENED = {
    "operations": {
        "ix_operations_instance_uuid": ["instance_uuid", "created_at", "uuid", "namespace"],
        "ix_operations_namespace_created_at": ["namespace", "created_at", "uuid", "instance_uuid"],
    },
    "disk_snapshots": {
        "ix_disk_snapshots_instance_uuid_created_at": ["instance_uuid", "created_at", "uuid", "namespace", "state"],
        "ix_disk_snapshots_namespace_created_at": ["namespace", "created_at", "uuid", "instance_uuid", "state"],
    },
}


def upgrade() -> None:
    for table, indexes in WIDENED.items():
        present = {index["name"]: index["column_names"] for index in inspect(op.get_bind()).get_indexes(table)}
        for name, columns in indexes.items():
            if present.get(name) != columns:
                _replace(table, name, columns)


def _replace(table: str, name: str, columns: list[str]) -> None:
    if op.get_bind().dialect.name == "sqlite":
        op.drop_index(name, table, if_exists=True)
        op.create_index(name, table, columns)
        return
    # One statement, so that the index is never missing. `online.py` waits for a locked table only with `DDL`.
    change = f"DROP INDEX IF EXISTS {name}, ADD INDEX {name} ({', '.join(columns)})"
    statement = f"ALTER TABLE {table} {change}, LOCK = NONE"
    op.execute(DDL(statement))  # type: ignore[no-untyped-call]  # SQLAlchemy does not annotate it
