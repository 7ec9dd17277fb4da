"""A migration shares MariaDB with running daemons, and can be interrupted at any statement."""

from collections.abc import Iterator
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
from sqlalchemy import event

from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata
from fleet.ledger.migrations import online
from fleet.model.errors import DatabaseUnavailable
from tests.support.databases.reflected_schema import reflected
from tests.support.ledger.fleet_setup import rows
from tests.support.scale.sizes import sized


class Interrupted(Exception):
    pass


@pytest.fixture
def db(mariadb_url: str) -> Iterator[Database]:
    with closing(Database(mariadb_url)) as database:
        migrate.run_alembic(database, "r0009")
        yield database


def test_migration_continues_after_interruptions(db: Database) -> None:
    applied = set()

    def interrupt(_conn, _cursor, statement, _parameters, context, _many):
        if context.isddl and statement not in applied:
            applied.add(statement)
            if len(applied) % sized(12, soak=1) == 0:
                raise Interrupted

    event.listen(db.migration_engine, "after_cursor_execute", interrupt)
    while migrate.current(db) != migrate.head():
        with suppress(Interrupted):
            migrate.migrate(db)
    event.remove(db.migration_engine, "after_cursor_execute", interrupt)

    assert len(applied) > 30
    migrated = reflected(db)
    metadata.drop_all(db.engine)
    metadata.create_all(db.engine)
    assert reflected(db) == migrated


def test_migration_gives_way_to_an_open_transaction(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(online, "LOCK_WAIT_SECONDS", 0)
    with db.engine.connect() as backup:
        backup.exec_driver_sql("SELECT * FROM instances")

        monkeypatch.setattr(online, "time", SimpleNamespace(sleep=lambda _: rows(db, "SELECT * FROM instances")))
        with pytest.raises(DatabaseUnavailable, match="blocks `ALTER TABLE instances"):
            migrate.migrate(db)

        monkeypatch.setattr(online, "time", SimpleNamespace(sleep=lambda _: backup.rollback()))
        migrate.migrate(db)

    assert migrate.current(db) == migrate.head()
