"""A release uses only a ledger of its own format."""

from contextlib import closing
from pathlib import Path

import pytest

from fleet.cli import app
from fleet.ledger.db import database, ledger_format, migrate
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.errors import DatabaseUnavailable
from fleet.release import LEDGER_FORMAT
from fleet.services.base.daemon import schema_ready
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger.fleet_setup import rows

OTHERS = pytest.mark.parametrize(
    ("other", "advice"), [("r0009", "r0009.*fleet ctl upgrade-ledger"), ("r9999", "r9999.*upgrade this host")]
)


def set_format(db: Database, revision: str) -> None:
    db.unit(lambda conn: ledger_format.store(conn, revision))


def test_the_release_names_the_newest_revision() -> None:
    assert migrate.head() == LEDGER_FORMAT


@OTHERS
def test_a_daemon_does_not_start_on_another_format(sqlite_ledger_url: str, other: str, advice: str) -> None:
    with closing(Database(sqlite_ledger_url)) as db:
        schema_ready(db)
        set_format(db, other)
        with pytest.raises(DatabaseUnavailable, match=advice):
            schema_ready(db)


def test_a_command_changes_no_ledger_of_another_format(
    sqlite_ledger_url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "config"
    config.write_text(f"DATABASE_URL={sqlite_ledger_url}\n")
    with closing(Database(sqlite_ledger_url)) as db:
        set_format(db, "r9999")

        assert app.run(["ctl", "set-config", "AUTO_EVACUATE", "true", "--config", str(config)]) != 0

        assert "upgrade this host" in " ".join(capsys.readouterr().err.split())
        assert rows(db, "SELECT name FROM config WHERE name = 'AUTO_EVACUATE'") == []


def test_a_newer_ledger_is_not_migrated(sqlite_ledger_url: str) -> None:
    with closing(Database(sqlite_ledger_url)) as db:
        set_format(db, "r9999")
        with pytest.raises(DatabaseUnavailable, match="upgrade this host"):
            migrate.migrate(db)

        assert migrate.current(db) == "r9999"


@OTHERS
def test_a_format_that_changes_ends_reads_and_writes(
    ledger_url: str, other: str, advice: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "CONFIRM_FORMAT_SECONDS", 0)
    with closing(Database(ledger_url)) as upgrader, closing(Database(ledger_url)) as daemon:
        migrate_quickly(upgrader)
        daemon.pin_format()
        namespaces.ensure(daemon, "before")

        set_format(upgrader, other)
        with pytest.raises(DatabaseUnavailable, match=advice):
            daemon.unit(lambda conn: conn.exec_driver_sql("DELETE FROM namespaces"))
        with pytest.raises(DatabaseUnavailable, match=advice):
            rows(daemon, "SELECT name FROM namespaces")

        set_format(upgrader, LEDGER_FORMAT)
        assert rows(daemon, "SELECT name FROM namespaces") == [{"name": "before"}]


def test_the_format_is_not_read_for_each_statement(sqlite_ledger_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(database, "CONFIRM_FORMAT_SECONDS", 3600)
    reads = []
    monkeypatch.setattr(ledger_format, "read", lambda conn: reads.append(conn) or LEDGER_FORMAT)
    with closing(Database(sqlite_ledger_url)) as db:
        db.pin_format()
        for name in ("a", "b", "c"):
            namespaces.ensure(db, name)

    assert len(reads) == 1


def test_an_empty_database_has_no_format(ledger_url: str) -> None:
    with closing(Database(ledger_url)) as db:
        assert migrate.current(db) is None
        db.pin_format()
        with pytest.raises(DatabaseUnavailable, match="no tables yet"):
            namespaces.ensure(db, "a")
