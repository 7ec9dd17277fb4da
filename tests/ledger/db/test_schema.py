"""A migrated database matches the schema metadata, and migrating again changes nothing."""

from __future__ import annotations

import logging
import multiprocessing
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest
from alembic.script import ScriptDirectory
from sqlalchemy import text
from sqlalchemy.exc import OperationalError

from fleet.ledger.capacity import charges
from fleet.ledger.db import database_servers, migrate
from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata
from fleet.ledger.migrations.versions import r0009_done_by
from fleet.ledger.records import events
from fleet.ledger.records.events import EventFilter
from fleet.model.capacity.resources import Amounts
from tests.compat import baseline_files, sql_script
from tests.servers import MariaDBServer, fresh_database
from tests.support.databases.reflected_schema import reflected
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger.fleet_setup import execute


@pytest.mark.parametrize("start", ["empty", "released"])
def test_migrated_schema_equals_fresh_one(ledger_url: str, start: str) -> None:
    """Early revisions are derived from the schema, so only a released ledger shows a change without a revision."""
    db = Database(ledger_url)
    if start == "released":
        oldest = min(baseline_files.matching("*sqlite.sql" if db.is_sqlite else "*mariadb.sql"))
        sql_script.load(ledger_url, baseline_files.read(oldest))
    migrate.migrate(db)
    migrated = reflected(db)
    assert migrate.current(db) == migrate.head()

    metadata.drop_all(db.engine)
    metadata.create_all(db.engine)
    assert reflected(db) == migrated
    assert set(migrated) == set(metadata.tables)
    db.close()


def test_each_revision_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    db = Database(f"sqlite:///{tmp_path}/ledger.db")
    with caplog.at_level(logging.INFO, "fleet.ledger.migrations"):
        migrate.migrate(db)
    db.close()

    steps = [message for message in caplog.messages if message.startswith("Running upgrade")]
    assert len(steps) == len(list(migrate.MIGRATIONS.glob("versions/r*.py")))


def test_migrating_twice_is_no_op(ledger_url: str) -> None:
    db = Database(ledger_url)
    migrate.migrate(db)
    once = reflected(db)
    migrate.migrate(db)

    assert reflected(db) == once
    with db.read() as conn:
        assert conn.exec_driver_sql("SELECT COUNT(*) FROM cluster_capacity").scalar_one() == 1
    db.close()


def test_migration_gives_old_charges_zero_growth(ledger_url: str) -> None:
    db = Database(ledger_url)
    migrate.run_alembic(db, "r0001")
    assert "grown_at" not in reflected(db)["charges"]["columns"]
    with db.engine.connect() as conn:
        conn.exec_driver_sql(
            "INSERT INTO charges (instance_uuid, role, node_id, namespace, cpus, memory_mb, disk_gb, instances,"
            " placed_at) VALUES ('i', 'primary', 1, 'n', 2, 64, 8, 1, 5)"
        )
        conn.commit()
    migrate.migrate(db)

    (charge,) = charges.of_instance(db, "i")
    assert (charge.amounts, charge.grown, charge.grown_at_us) == (Amounts(2, 64, 8, 1), Amounts(), None)
    db.close()


def test_charges_of_an_earlier_release_keep_their_gpus_and_hold_nothing_else(ledger_url: str) -> None:
    insert = """
        INSERT INTO charges (instance_uuid, role, node_id, namespace, cpus, memory_mb, disk_gb, instances, gpus,
            placed_at)
        VALUES (:uuid, 'primary', 1, 'n', 2, 64, 8, 1, 2, 5)"""
    db = Database(ledger_url)
    migrate.run_alembic(db, "r0018")
    execute(db, insert, uuid="before")
    migrate.migrate(db)

    assert [(charge.gpus.count, charge.holdings) for charge in charges.everything(db)] == [(2, ())]
    db.close()


def migrate_at(url: str, barrier: Any, answers: Any) -> None:
    db = Database(url)
    barrier.wait(30)
    try:
        migrate.migrate(db)
        answers.put("")
    except Exception as error:  # noqa: BLE001  # the test checks for any error
        answers.put(f"{type(error).__name__}: {error}")
    db.close()


@pytest.mark.system
def test_two_concurrent_migrations_both_succeed(ledger_url: str) -> None:
    context = multiprocessing.get_context("spawn")
    barrier, answers = context.Barrier(2), context.Queue()
    processes = [context.Process(target=migrate_at, args=(ledger_url, barrier, answers)) for _ in range(2)]
    for process in processes:
        process.start()
    results = [answers.get(timeout=60) for _ in processes]
    for process in processes:
        process.join(30)

    assert results == ["", ""]
    db = Database(ledger_url)
    assert migrate.current(db) == migrate.head()
    assert set(reflected(db)) == set(metadata.tables)
    with db.read() as conn:
        assert conn.exec_driver_sql("SELECT COUNT(*) FROM cluster_capacity").scalar_one() == 1
    db.close()


def test_migration_makes_existing_labels_searchable(ledger_url: str) -> None:
    db = Database(ledger_url)
    migrate.run_alembic(db, "r0003")
    with db.engine.connect() as conn:
        conn.exec_driver_sql(
            "INSERT INTO nodes (id, name, labels, registered_at, updated_at) VALUES"
            """ (1, 'a', '{"rack": "r1", "type": "storage"}', 1, 1), (2, 'b', '{}', 1, 1)"""
        )
        conn.commit()
    migrate.migrate(db)

    with db.read() as conn:
        found = conn.exec_driver_sql("SELECT node_id, label, value FROM node_labels ORDER BY label").all()
    assert [tuple(row) for row in found] == [(1, "rack", "r1"), (1, "type", "storage")]
    db.close()


def test_migration_backfills_event_actors(ledger_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(r0009_done_by, "STRETCH", 2)
    db = Database(ledger_url)
    migrate.run_alembic(db, "r0008")
    payloads = [
        '{"by":"ci/one"}',
        "{}",
        '{"by":null}',
        '{"of":{"by":"x"}}',
        '{"by":"ci/two"}',
        f'{{"by":"{"é" * 300}"}}',
    ]
    with db.engine.connect() as conn:
        for at, payload in enumerate(payloads):
            conn.execute(
                text(
                    "INSERT INTO events (id, object_type, object_id, at, message, payload) "
                    "VALUES (:i, 'n', 'n', 1, 'm', :p)"
                ),
                {"i": 7 + 3 * at, "p": payload},
            )
        conn.commit()
    migrate.migrate(db)

    assert [event.event_id for event in events.search(db, EventFilter(by="ci/"), newest_first=False).events] == [7, 19]
    with db.read() as conn:
        found = conn.exec_driver_sql("SELECT actor FROM events ORDER BY id").scalars().all()
    assert found == ["ci/one", None, None, None, "ci/two", "é" * 255]
    db.close()


def test_interrupted_backfill_is_repeated(ledger_url: str) -> None:
    db = Database(ledger_url)
    migrate.run_alembic(db, "r0008")
    with db.engine.connect() as conn:
        conn.exec_driver_sql("ALTER TABLE events ADD COLUMN done_by VARCHAR(255)")
        conn.commit()
    migrate.migrate(db)

    assert migrate.current(db) == migrate.head()
    db.close()


def test_migration_has_longer_read_timeout(mariadb: MariaDBServer, monkeypatch: pytest.MonkeyPatch) -> None:
    """Altering a large table takes minutes; after a timeout the change would be applied but not recorded."""
    monkeypatch.setattr(database_servers, "ANSWER_TIMEOUT_SECONDS", 1)
    with fresh_database(mariadb) as url:
        db = Database(url)
        migrate.run_alembic(db, "r0006")
        held, free = threading.Event(), threading.Event()

        def hold(other: Database) -> None:
            with open_transaction(other) as conn:
                conn.exec_driver_sql("SELECT COUNT(*) FROM namespace_keys")
                held.set()
                free.wait(2.5)

        holder = Other(url, hold)
        assert held.wait(10)
        migrate.migrate(db)
        holder.result()

        assert migrate.current(db) == migrate.head()
        with db.read() as conn, pytest.raises(OperationalError, match="timed out"):
            conn.exec_driver_sql("SELECT SLEEP(1.5)")
        db.close()


def test_current_schema_is_checked_without_alembic(sqlite_ledger_url: str) -> None:
    script = (
        "import sys; from fleet.ledger.db import database, migrate;"
        "migrate.migrate(database.Database(sys.argv[1])); sys.exit('alembic' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", script, sqlite_ledger_url], check=True)
    assert migrate.head() == ScriptDirectory(str(migrate.MIGRATIONS)).get_current_head()
