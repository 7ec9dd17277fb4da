from contextlib import closing

from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import current, migrate
from fleet.ledger.db.schema import metadata
from tests.servers import fresh_database
from tests.support.databases.quick_schema import definitions_of, migrate_quickly
from tests.support.ledger.fleet_setup import execute, rows


def outcome(url, prepare):
    with closing(Database(url)) as db:
        prepare(db)
        counts = {table: len(rows(db, f"SELECT * FROM {table}")) for table in metadata.tables}
        # The revisions create the indexes of a table in no fixed order.
        lines = [sorted(line.rstrip(",") for line in text.splitlines()) for text in definitions_of(db)]
        return sorted(lines), current(db), counts


def migrate_without_policy(db):
    migrate(db)
    execute(db, "DELETE FROM snapshot_policies")


def test_repeated_schema_equals_a_migrated_one_on_mariadb(mariadb):
    with fresh_database(mariadb) as first, fresh_database(mariadb) as second, fresh_database(mariadb) as migrated:
        outcome(first, migrate_quickly)

        assert outcome(second, migrate_quickly) == outcome(migrated, migrate_without_policy)


def test_repeated_schema_equals_a_migrated_one_on_sqlite(tmp_path):
    first, second, migrated = (f"sqlite:///{tmp_path}/{name}" for name in ("first", "second", "migrated"))
    outcome(first, migrate_quickly)

    assert outcome(second, migrate_quickly) == outcome(migrated, migrate_without_policy)
