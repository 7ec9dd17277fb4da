"""A migrated ledger at a tenth of the cost: each process runs the revisions once, and repeats their outcome."""

from sqlalchemy import inspect

from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import head, migrate

_definitions: dict[str, list[str]] = {}  # by dialect


def migrate_quickly(db: Database) -> None:
    """For tests that need a ledger, and do not test the migration. A new ledger lacks the nightly snapshot policy."""
    dialect = db.engine.dialect.name
    if inspect(db.engine).get_table_names():
        migrate(db)
    elif dialect in _definitions:
        _define(db, _definitions[dialect])
        migrate(db)  # adds the cluster's row
    else:
        migrate(db)
        _definitions[dialect] = definitions_of(db)
        with db.engine.begin() as conn:
            conn.exec_driver_sql("DELETE FROM snapshot_policies")


def definitions_of(db: Database) -> list[str]:
    """Return the statements that create the tables and their indexes."""
    tables = inspect(db.engine).get_table_names()
    with db.engine.connect() as conn:
        if db.is_sqlite:
            created = "SELECT sql FROM sqlite_master WHERE sql IS NOT NULL AND name <> 'sqlite_sequence' ORDER BY rowid"
            return list(conn.exec_driver_sql(created).scalars())
        return [conn.exec_driver_sql(f"SHOW CREATE TABLE {table}").one()[1] for table in tables]


def _define(db: Database, definitions: list[str]) -> None:
    with db.engine.begin() as conn:
        for definition in definitions:
            conn.exec_driver_sql(definition)
        conn.exec_driver_sql(f"INSERT INTO alembic_version VALUES ('{head()}')")
