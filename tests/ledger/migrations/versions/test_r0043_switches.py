"""The revision deletes the stored switches, and no other setting."""

from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0043_switches
from fleet.model.config.cluster_config import REMOVED_KEYS
from tests.support.ledger.fleet_setup import execute, rows


def test_only_the_switches_go(db: Database) -> None:
    for name in (*REMOVED_KEYS, "AUTO_SPAWN"):
        execute(db, "INSERT INTO config (name, value, updated_at) VALUES (:name, 'false', 1)", name=name)

    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0043_switches.upgrade()

    assert [row["name"] for row in rows(db, "SELECT name FROM config WHERE value = 'false'")] == ["AUTO_SPAWN"]
