"""Archives of a real MariaDB, written and loaded with its own programs."""

import errno
import io
import os
import shutil
from contextlib import closing
from datetime import UTC, datetime

import pytest

from fleet.ledger.backup import archive, dump, history, loading
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata
from fleet.ledger.records.access import namespaces
from fleet.model.errors import FleetError
from fleet.services.audit import backups
from tests.servers import fresh_database, wait_until
from tests.support.databases import time_travel
from tests.support.ledger.upgrades import use_dump_programs

pytestmark = pytest.mark.system


@pytest.fixture
def ledger(mariadb_url, tmp_path, monkeypatch):
    use_dump_programs(monkeypatch)
    (tmp_path / "key").write_text("secret")
    with closing(Database(mariadb_url, pool_size=2)) as database:
        migrate.migrate(database)
        namespaces.ensure(database, "system")
        yield database


def take(ledger, tmp_path, day):
    now = datetime(2026, 1, day, tzinfo=UTC)
    return backups.take(ledger, tmp_path / "out", admin_key_file=tmp_path / "key", host="c1", now=now, keep=2)


def execute(ledger, statement):
    ledger.unit(lambda conn: conn.exec_driver_sql(statement))


def namespace_names(ledger):
    with ledger.read() as conn:
        return set(conn.exec_driver_sql("SELECT name FROM namespaces").scalars())


def test_only_a_good_backup_of_the_same_ledger_displaces_an_archive(ledger, tmp_path, monkeypatch):
    def full_disk(_descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    kept = [take(ledger, tmp_path, day) for day in (1, 2, 3)][1:]
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", full_disk)
        with pytest.raises(FleetError, match="No space left"):
            take(ledger, tmp_path, 4)
    assert sorted((tmp_path / "out").iterdir()) == kept

    execute(ledger, "DELETE FROM namespaces")
    with pytest.raises(FleetError, match="the ledger is empty"):
        take(ledger, tmp_path, 5)
    namespaces.ensure(ledger, "system")
    kept.append(take(ledger, tmp_path, 6))
    assert sorted((tmp_path / "out").iterdir()) == kept


def test_rotation_keeps_the_latest_archives_when_the_clock_steps_back(ledger, tmp_path):
    archives = [take(ledger, tmp_path, day) for day in (20, 21, 1, 2)]

    assert sorted((tmp_path / "out").iterdir()) == archives[2:]
    assert archive.check(archives[3], migrate.head()).taken_at == "2026-01-02T00:00:00Z"


def test_age_counts_from_the_beginning_until_a_backup_succeeds(ledger, tmp_path, monkeypatch):
    execute(ledger, "UPDATE namespaces SET created_at = created_at - 3600000000")
    monkeypatch.setattr(migrate, "LOCK_TRIES_MAX", 1)
    with migrate.migration_lock(ledger), pytest.raises(FleetError, match="is migrating"):
        take(ledger, tmp_path, 1)
    with monkeypatch.context() as patch:
        patch.setattr(dump, "DUMP_OPTIONS", ("--where=no_such_column",))
        with pytest.raises(FleetError, match=r"mariadb-dump failed .*no_such_column"):
            take(ledger, tmp_path, 1)
    assert history.seconds_without_backup(ledger) >= 3600

    take(ledger, tmp_path, 1)

    assert history.seconds_without_backup(ledger) < 3600


def test_a_dump_that_is_loaded_by_hand_shows(ledger):
    loading.stamp(ledger)
    stamped_at_us = now_us(ledger)
    plain = io.BytesIO()
    dump.write(ledger, plain)
    wait_until(lambda: now_us(ledger) // 10**6 > stamped_at_us // 10**6, seconds=5, what="a later CREATE_TIME")
    assert loading.read(ledger) == (False, False)

    plain.seek(0)
    dump.load(ledger, plain)

    assert loading.read(ledger).was_loaded
    loading.stamp(ledger)
    execute(ledger, "UPDATE summaries SET updated_at = updated_at - 3600000000")  # the clock has stepped back
    assert not loading.read(ledger).was_loaded


def test_a_dump_from_a_clock_that_was_ahead_shows(ledger):
    with time_travel.ago(ledger, -3600):
        loading.stamp(ledger)
    stamped_at_us = now_us(ledger)
    plain = io.BytesIO()
    dump.write(ledger, plain)
    wait_until(lambda: now_us(ledger) // 10**6 > stamped_at_us // 10**6, seconds=5, what="a later CREATE_TIME")
    assert not loading.read(ledger).was_loaded

    plain.seek(0)
    dump.load(ledger, plain)

    assert loading.read(ledger).was_loaded


def test_only_a_sound_archive_of_a_known_format_is_loaded(ledger, tmp_path):
    metadata.drop_all(ledger.engine)
    execute(ledger, "DROP TABLE alembic_version")
    migrate.run_alembic(ledger, "r0021")
    execute(ledger, "INSERT INTO namespaces (name, created_at) VALUES ('system', 1)")
    good = take(ledger, tmp_path, 1)
    migrate.migrate(ledger)
    namespaces.ensure(ledger, "later")
    content = bytearray(good.read_bytes())
    content[len(content) // 2] ^= 0xFF
    (tmp_path / "flipped").write_bytes(content)
    (tmp_path / "cut").write_bytes(good.read_bytes()[:-30])
    with archive.writing(tmp_path / "newer", archive.Manifest("r9999", "", "c1"), b""):
        pass
    key = tmp_path / "restored.key"
    for name, problem in {"flipped": "is damaged", "cut": "is damaged", "newer": "format r9999"}.items():
        with pytest.raises(FleetError, match=problem):
            backups.load(ledger, tmp_path / name, key)
    assert namespace_names(ledger) == {"system", "later"}
    assert not key.exists()
    execute(ledger, "DROP TABLE alembic_version")  # as after an interrupted load

    backups.load(ledger, good, key)

    assert namespace_names(ledger) == {"system"}
    assert migrate.current(ledger) == migrate.head()
    assert key.read_text() == "secret"


def test_read_only_server_is_not_dumped(own_mariadb, tmp_path):
    with fresh_database(own_mariadb) as url, closing(Database(url)) as database:
        with own_mariadb.connect() as connection, connection.cursor() as cursor:
            cursor.execute("SET GLOBAL read_only = ON")
        with (tmp_path / "dump").open("wb") as file, pytest.raises(FleetError, match="is read-only"):
            dump.write(database, file)


@pytest.mark.parametrize("opening", [b"/*!", b"/*M!"])
def test_a_client_without_the_sandbox_mode_loads_a_dump(ledger, tmp_path, monkeypatch, opening):
    old_client = tmp_path / "mariadb"
    old_client.write_text(f'#!/bin/sh\nsed "s/.*999999.- enable.*/unknown command;/" | {shutil.which("mariadb")} "$@"')
    old_client.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    first_line = opening + b"999999\\- enable the sandbox mode */ \n"
    dump.load(ledger, io.BytesIO(first_line + b"CREATE TABLE namespaces AS SELECT 'loaded' AS name;\n"))
    assert namespace_names(ledger) == {"loaded"}
