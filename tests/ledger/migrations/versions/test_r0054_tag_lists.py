"""r0054 widens indexes under their old names, also after an interruption."""

from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import inspect

from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata
from fleet.ledger.migrations.versions import r0054_tag_lists


def test_narrow_and_missing_indexes_become_those_of_the_schema(db: Database) -> None:
    with db.migration_engine.begin() as conn:
        changes = Operations(MigrationContext.configure(conn))
        changes.drop_index("ix_operations_namespace_created_at", "operations")
        changes.drop_index("ix_operations_instance_uuid", "operations")
        changes.create_index("ix_operations_instance_uuid", "operations", ["instance_uuid"])

    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0054_tag_lists.upgrade()

    for table in r0054_tag_lists.WIDENED:
        found = {index["name"]: index["column_names"] for index in inspect(db.engine).get_indexes(table)}
        assert found == {index.name: index.columns.keys() for index in metadata.tables[table].indexes}
