"""A real MariaDB whose file system fills up: alone, with a binary log, and as the writer of a Galera cluster."""

from contextlib import closing
from types import SimpleNamespace
from uuid import uuid4

import pytest

from fleet.ledger.db import binary_log, database_servers
from fleet.ledger.db.database import Database
from fleet.ledger.db.driver_errors import DISK_FULL
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.errors import DatabaseUnavailable
from tests.servers import MariaDBServer
from tests.support.databases.galera import GaleraCluster
from tests.support.databases.small_disk import SmallDisk
from tests.support.rigs.api_load import Api, wait_for
from tests.support.rigs.rig import Rig

pytestmark = pytest.mark.system

WRITES_MAX = 500
TABLE = "CREATE TABLE written (name CHAR(32) PRIMARY KEY, body TEXT)"
ADD = Sql("INSERT INTO written VALUES (:name, REPEAT('x', 4000))")
COUNT = Sql("SELECT COUNT(*) FROM written")
PORT = Sql("SELECT @@port")


def write(db):
    db.unit(lambda conn: ADD.run(conn, name=uuid4().hex))


def write_until_refused(db):
    """Return the number of acknowledged writes, and the error."""
    for acknowledged in range(WRITES_MAX):
        try:
            write(db)
        except DatabaseUnavailable as error:
            return acknowledged, error
    raise AssertionError("the full disk has refused no write")


def test_api_names_the_cause_and_the_daemons_outlast_it(tmp_path, redis_url):
    server = MariaDBServer()
    disk = SmallDisk(server)
    with (
        server,
        closing(Rig(tmp_path, server.url(server.create_database()), redis_url)) as rig,
        closing(Api(rig)) as api,
    ):
        client = api.client()
        body = {"cpus": 1, "memory_mb": 1}
        disk.fill()
        answers = (client.call("POST", "/instances", body) for _ in range(WRITES_MAX))
        refused = next(answer for answer in answers if answer.status != 201)
        readiness = api.get("/readyz")

        for answer in (refused, readiness):
            assert (answer.status, answer.code) == (503, "database_unavailable")
            assert DISK_FULL in answer.body["detail"]

        # The reconciler's first pass writes an event, for which no page has room now.
        with pytest.raises(DatabaseUnavailable, match=DISK_FULL):
            fill_events(rig.db)
        reconciler = rig.start("reconciler")
        wait_for(rig, lambda: "task.postponed" in rig.logs() or reconciler.poll() is not None, what="a failed task")
        disk.free()
        wait_for(rig, lambda: "pass complete" in rig.logs() or reconciler.poll() is not None, what="a pass")

        assert reconciler.poll() is None, rig.logs()
        assert client.call("POST", "/instances", body).status == 201


def fill_events(db):
    for _ in range(20 * WRITES_MAX):
        db.unit(lambda conn: events.record(conn, "cluster", "reconciler", "filler", {"text": "x" * 200}, by=FLEET))


def test_commit_that_waits_for_the_binary_log_gets_the_cause_and_later_ones_do_not_wait(monkeypatch):
    monkeypatch.setattr(database_servers, "FULL_SECONDS", 600)
    server = MariaDBServer(options=("--log-bin=binlog", "--server-id=1"))
    disk = SmallDisk(server)
    with server, closing(Database(server.url(server.create_database()))) as db:
        db.unit(Sql(TABLE).run)
        with db.read() as conn:
            assert not binary_log.lacks_room(conn)
            with monkeypatch.context() as patch:  # this process does not see the server's mount
                patch.setattr(binary_log.shutil, "disk_usage", lambda _folder: SimpleNamespace(free=0))
                assert binary_log.lacks_room(conn)
        disk.fill()

        _, first = write_until_refused(db)
        _, second = write_until_refused(db)

        assert first.public_message.startswith(f"{DISK_FULL}; whether the change was made is not known")
        assert second.public_message.startswith(f"{DISK_FULL}; nothing was decided")
        assert COUNT.scalar(db) == 0
        with pytest.raises(DatabaseUnavailable, match=DISK_FULL):
            db.require_room()
        monkeypatch.setattr(database_servers, "FULL_SECONDS", 0)
        db.require_room()


def test_writer_moves_to_another_member_and_no_write_is_lost(monkeypatch):
    # Commits pause while the full member leaves the cluster. One that timed out would be neither lost nor acknowledged.
    monkeypatch.setattr(database_servers, "ANSWER_TIMEOUT_SECONDS", 60)
    cluster = GaleraCluster()
    full, successor, _ = cluster.members
    disk = SmallDisk(full)
    with cluster:
        name = cluster.create_database()
        full.sql(TABLE, database=name)
        with closing(Database(cluster.url(name))) as db, closing(Database(cluster.url(name))) as other_process:
            assert other_process.unit(PORT.scalar) == full.port
            disk.fill()

            acknowledged, error = write_until_refused(db)

            assert DISK_FULL in error.public_message
            assert db.unit(PORT.scalar) == successor.port
            db.require_room()
            assert other_process.unit(PORT.scalar) == successor.port
            for _ in range(100):  # the full member cannot apply these
                write(db)
            assert COUNT.scalar(db) == acknowledged + 100


def test_full_sqlite_file_names_the_cause(tmp_path):
    def overfill(conn):
        conn.exec_driver_sql("PRAGMA max_page_count = 4")
        conn.exec_driver_sql("CREATE TABLE written AS SELECT zeroblob(1000000)")

    with closing(Database(f"sqlite:///{tmp_path}/ledger")) as db, pytest.raises(DatabaseUnavailable, match=DISK_FULL):
        db.unit(overfill)
