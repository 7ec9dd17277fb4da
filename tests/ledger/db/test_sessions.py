"""Sessions: their settings are set and verified, nothing is left open, and no two threads or processes share one."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from pymysql.cursors import Cursor
from sqlalchemy import Connection

from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.capacity.admission import Admitted
from fleet.model.errors import InvariantViolation
from tests.servers import MariaDBServer
from tests.support.databases.mixed_queries import work_mixed
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.races import race_runner
from tests.support.races.race_runner import Threads
from tests.support.scale.sizes import sized

SETTINGS = "SELECT @@tx_isolation AS isolation, @@time_zone AS zone, @@innodb_lock_wait_timeout AS wait"
OPEN = Sql("""
    SELECT COUNT(*) FROM information_schema.innodb_trx t JOIN information_schema.processlist p
        ON p.id = t.trx_mysql_thread_id WHERE p.db = DATABASE() AND p.id <> CONNECTION_ID()
""")


def open_transactions(db: Database) -> int:
    with db.read() as conn:
        return int(OPEN.run(conn).scalar_one())


def test_every_session_is_read_committed_and_utc(maria: Database) -> None:
    wanted = {"isolation": "READ-COMMITTED", "zone": "+00:00", "wait": 2}

    assert fleet_setup.rows(maria, SETTINGS) == [wanted]
    assert dict(maria.unit(lambda conn: conn.exec_driver_sql(SETTINGS).mappings().one())) == wanted


@pytest.mark.parametrize("unheard", ["ISOLATION LEVEL READ COMMITTED", "SET SESSION time_zone"])
def test_session_that_ignores_settings_is_refused(
    mariadb_ledger_url: str, monkeypatch: pytest.MonkeyPatch, unheard: str
) -> None:
    execute = Cursor.execute

    def ignore_settings(cursor: Cursor, query: Any, args: Any = None) -> int:
        return 0 if unheard in str(query) else execute(cursor, query, args)

    monkeypatch.setattr(Cursor, "execute", ignore_settings)
    db = Database(mariadb_ledger_url)
    with monkeypatch.context() as other:
        other.setenv("TZ", "Asia/Tokyo")
        with pytest.raises(InvariantViolation, match="the guard needs"), db.read() as conn:
            conn.exec_driver_sql("SELECT 1")
    db.close()


def test_rows_matched_are_counted_not_rows_changed(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=4)
    same = "UPDATE scheduler_node_capacity SET used_cpus = used_cpus WHERE node_id = :node_id"

    assert fleet_setup.execute(db, same, node_id=node_id) == 1
    assert fleet_setup.execute(db, same, node_id=node_id + 1) == 0


def test_long_lived_reader_sees_every_commit_at_its_next_read(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=9)
    with db.read() as conn:
        for expected in range(3):
            assert fleet_setup.NODE_ROW.run(conn, node_id=node_id).mappings().one()["used_cpus"] == expected
            fleet_setup.admitted(db, ask(node_id))


def test_no_transaction_is_left_open_by_read_unit_or_failure(maria: Database) -> None:
    node_id = fleet_setup.node(maria, cpus=1)

    def fails(conn: Connection) -> None:
        fleet_setup.NODE_ROW.run(conn, node_id=node_id).all()
        raise LookupError

    actions: list[Callable[[], object]] = [
        lambda: fleet_setup.row(maria, node_id),
        lambda: fleet_setup.admit(maria, ask(node_id)),
        lambda: fleet_setup.admit(maria, ask(node_id)),
        lambda: verify(maria),
        lambda: maria.unit(fails),
    ]
    for action in actions:
        with suppress(LookupError):
            action()
        assert open_transactions(maria) == 0


@pytest.mark.slow
def test_threads_and_forked_children_never_mix_up_results(maria: Database, mariadb_ledger_url: str) -> None:
    node_ids = [fleet_setup.node(maria, cpus=1000) for _ in range(8)]
    children = [forking(mariadb_ledger_url, node_id) for node_id in node_ids[:2]]
    answers: list[list[str]] = []

    def mixed(index: int) -> None:
        answers.append(work_mixed(maria, node_ids[index % len(node_ids)], sized(3, soak=8)))

    threads = [threading.Thread(target=mixed, args=(index,)) for index in range(16)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)

    assert answers == [[]] * 16
    for child in children:
        out, err = child.communicate(timeout=60)
        assert (child.returncode, out.strip(), err) == (0, "ok", "")
    assert fleet_setup.charged_to(maria) == {}
    fleet_setup.assert_exact(maria)


def forking(url: str, node_id: int) -> subprocess.Popen[str]:
    """A process that uses its `Database`, then forks children that use the same object, as a job worker would."""
    return subprocess.Popen(
        [sys.executable, "-m", "tests.support.databases.forked_processes", url, str(node_id)],
        cwd=Path(__file__).parents[3],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": "src"},
    )


@pytest.fixture
def snapshot_isolation(mariadb: MariaDBServer) -> Iterator[str]:
    """Newer servers' default, switched on for new sessions where the server knows it."""
    with mariadb.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SHOW GLOBAL VARIABLES LIKE 'innodb_snapshot_isolation'")
        found = cursor.fetchone()
        if found is None:
            cursor.execute("SELECT VERSION()")
            version = (cursor.fetchone() or ("?",))[0]
            pytest.skip(f"MariaDB {version} has no innodb_snapshot_isolation")
        cursor.execute("SET GLOBAL innodb_snapshot_isolation = ON")
        yield "ON"
        cursor.execute(f"SET GLOBAL innodb_snapshot_isolation = {found[1]}")


@pytest.mark.slow
def test_with_snapshot_isolation_on_no_conflict_reaches_caller(
    snapshot_isolation: str, mariadb_ledger_url: str
) -> None:
    db = Database(mariadb_ledger_url)
    assert fleet_setup.rows(db, "SELECT @@innodb_snapshot_isolation AS v") == [{"v": 1}]
    node_id = fleet_setup.node(db, cpus=30)
    with Threads(mariadb_ledger_url, 12) as racers:
        for _ in range(sized(1, soak=3)):
            orders = [(race_runner.guarded, [[ask(node_id)] for _ in range(5)]) for _ in range(racers.size)]
            answers = racers.run(race_runner.walk, orders)
            assert [answer for answer in answers if isinstance(answer, str)] == []
            admitted = sum(isinstance(one, Admitted) for answer in answers for create in answer for one in create)
            assert admitted == 30
            for instance in fleet_setup.charged_to(db):
                fleet_setup.delete(db, instance)
    fleet_setup.assert_exact(db)
    db.close()
