"""Several servers in `DATABASE_URL`: use the first writable one, and fail over to the next."""

from __future__ import annotations

import select
import socket
import traceback
from collections.abc import Iterator

import pymysql
import pytest
import structlog
from pymysql.cursors import Cursor
from sqlalchemy import event
from sqlalchemy.exc import DBAPIError, OperationalError

from fleet.ledger.db import database_servers
from fleet.ledger.db.database import Database
from fleet.ledger.db.database_servers import urls_of
from fleet.ledger.db.driver_errors import Trouble, classify
from fleet.ledger.db.statements import NOW, Batch, Sql
from fleet.model.errors import DatabaseUnavailable
from tests.servers import MariaDBServer, free_port
from tests.support.databases import error_injection

NAME = "listed"
MADE = "CREATE TABLE seen (one INT PRIMARY KEY) ENGINE=InnoDB"


@pytest.fixture
def second(mariadb: MariaDBServer) -> Iterator[MariaDBServer]:
    """The shared test server acts as the second server of the list."""
    mariadb.create_database(NAME)
    yield mariadb
    mariadb.drop_database(NAME)


def listing(*servers: MariaDBServer | int) -> Database:
    ports = [server if isinstance(server, int) else server.port for server in servers]
    return Database(f"mysql+pymysql://root@{','.join(f'127.0.0.1:{port}' for port in ports)}/{NAME}")


def port_of(db: Database) -> int:
    """The server that a write of this process goes to."""
    return int(db.unit(lambda conn: conn.exec_driver_sql("SELECT @@port").scalar_one()))


def read_port_of(db: Database) -> int:
    with db.read() as conn:
        return int(conn.exec_driver_sql("SELECT @@port").scalar_one())


@pytest.mark.parametrize(
    ("text", "servers"),
    [
        ("mysql+pymysql://sf:p%40w@db1:3306,db2:3307/fleet", [("db1", 3306), ("db2", 3307)]),
        ("mysql+pymysql://sf@db1,db2,db3/fleet?charset=utf8mb4", [("db1", None), ("db2", None), ("db3", None)]),
        ("mysql+pymysql://sf@[::1]:3306,[::2]/fleet", [("::1", 3306), ("::2", None)]),
        ("mysql+pymysql://sf:p/w?x#1@db/fleet", [("db", None)]),
        ("mysql+pymysql:///fleet?unix_socket=/run/mysqld/mysqld.sock", [(None, None)]),
        ("sqlite:////srv/a,b/fleet.db", [(None, None)]),
    ],
)
def test_url_is_parsed_into_servers(text: str, servers: list[tuple[str | None, int | None]]) -> None:
    urls = urls_of(text)

    assert [(url.host, url.port) for url in urls] == servers
    assert {(url.username, url.password, url.database) for url in urls} == {
        (urls[0].username, urls[0].password, urls[0].database)
    }


def test_unreachable_server_is_skipped_and_logged_once(second: MariaDBServer) -> None:
    db = listing(free_port(), second)
    with structlog.testing.capture_logs() as logs:
        assert [port_of(db), read_port_of(db), port_of(db)] == [second.port] * 3
    db.close()

    [change_line] = [line for line in logs if line["event"] == "database.server_changed"]
    assert (change_line["server"], change_line["first_of_the_list"]) == (f"127.0.0.1:{second.port}", False)


def test_first_server_is_used_until_it_fails_then_next(own_mariadb: MariaDBServer, second: MariaDBServer) -> None:
    own_mariadb.create_database(NAME)
    db = listing(own_mariadb, second)
    assert [port_of(db), read_port_of(db)] == [own_mariadb.port] * 2

    own_mariadb.kill()
    assert port_of(db) == second.port
    own_mariadb.start()
    # No failback: one process never writes to two servers.
    assert [read_port_of(db), port_of(db)] == [second.port] * 2
    db.close()


def test_all_connections_leave_server_that_turns_read_only(own_mariadb: MariaDBServer, second: MariaDBServer) -> None:
    own_mariadb.create_database(NAME)
    for server in (own_mariadb, second):
        with server.connect(NAME) as connection, connection.cursor() as cursor:
            cursor.execute("CREATE USER IF NOT EXISTS app@'%'")
            cursor.execute(f"GRANT ALL ON {NAME}.* TO app@'%'")
            cursor.execute(MADE)
    ports = f"127.0.0.1:{own_mariadb.port},127.0.0.1:{second.port}"
    db = Database(f"mysql+pymysql://app@{ports}/{NAME}")
    assert [port_of(db), read_port_of(db)] == [own_mariadb.port] * 2
    with own_mariadb.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SET GLOBAL read_only = 1")

    def write() -> None:
        db.unit(lambda conn: conn.exec_driver_sql("INSERT INTO seen VALUES (1)"))

    with pytest.raises(DatabaseUnavailable, match="read-only"):
        write()
    write()

    assert [read_port_of(db), port_of(db)] == [second.port] * 2
    db.close()


def test_initially_read_only_server_is_skipped(own_mariadb: MariaDBServer, second: MariaDBServer) -> None:
    own_mariadb.create_database(NAME)
    with own_mariadb.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SET GLOBAL read_only = 1")
    db = listing(own_mariadb, second)

    assert [read_port_of(db), port_of(db)] == [second.port] * 2
    db.close()


def test_database_node_outside_its_cluster_is_transient_error() -> None:
    alone = pymysql.err.OperationalError(1047, "WSREP has not yet prepared node for application use")

    assert classify(OperationalError("SELECT 1", None, alone)) is Trouble.UNAVAILABLE


def test_database_is_unavailable_if_no_server_responds() -> None:
    db = listing(free_port(), free_port())
    with pytest.raises(DatabaseUnavailable, match="did not answer"):
        port_of(db)
    db.close()


@pytest.mark.parametrize("word", ["OFF", "ON", "NO_LOCK_NO_ADMIN"])
def test_read_only_may_be_word_as_on_mariadb_12(second, monkeypatch, word):
    execute = Cursor.execute
    monkeypatch.setattr(
        Cursor,
        "execute",
        lambda cursor, sql, *args: execute(cursor, sql.replace("@@global.read_only", repr(word)), *args),
    )
    db = listing(second, second)
    if word == "OFF":
        assert port_of(db) == second.port
    else:
        with pytest.raises(DatabaseUnavailable, match="read-only"):
            port_of(db)
    db.close()


@pytest.mark.parametrize("place", ["127.0.0.1/f?", "[::1]/f?", "/f?unix_socket=/none&", "127.0.0.1:1,127.0.0.1:2/f?"])
@pytest.mark.parametrize("option", ["ssl_ca=/ca.pem", "charset=utf8mb4"])
def test_tls_options_reach_driver_for_local_servers(monkeypatch, place, option):
    seen = {}

    def connect(**options):
        seen.update(options)
        raise pymysql.OperationalError(2003, "no connection is made")

    monkeypatch.setattr(pymysql, "connect", connect)
    with pytest.raises(DatabaseUnavailable):
        NOW.scalar(Database(f"mysql+pymysql://sf@{place}{option}"))
    assert (seen["ssl_disabled"], seen.get("ssl")) == ((False, {"ca": "/ca.pem"}) if "ssl" in option else (True, None))


def test_read_replaces_connection_that_server_closed(maria):
    with maria.read() as conn:
        driver = conn.connection.driver_connection
    maria.unit(Sql(f"KILL {driver.thread_id()}").run)
    assert select.select([driver._sock], [], [], 60)[0]

    assert NOW.scalar(maria) > 0


def test_lost_read_replaces_the_other_connections(maria, monkeypatch):
    session = Sql("SELECT CONNECTION_ID()")
    with maria.read() as one, maria.read() as other:
        before = {session.scalar(one), session.scalar(other)}
    with monkeypatch.context() as patch:
        patch.setattr(
            pymysql.connections.Connection, "query", lambda lost, *_: error_injection.lost(after=False)(lost, None)
        )
        with pytest.raises(DatabaseUnavailable):
            session.scalar(maria)

    with maria.read() as one, maria.read() as other:
        assert before.isdisjoint({session.scalar(one), session.scalar(other)})


def test_only_long_idle_connection_is_pinged(maria, monkeypatch):
    pinged = []

    def unanswered(connection, reconnect):
        pinged.append(connection)
        error_injection.lost(after=False)(connection, None)

    monkeypatch.setattr(pymysql.connections.Connection, "ping", unanswered)
    session = Sql("SELECT CONNECTION_ID()")
    first = session.scalar(maria)
    assert (session.scalar(maria), pinged) == (first, [])

    monkeypatch.setattr(database_servers, "PING_AFTER_IDLE_SECONDS", 0)
    assert session.scalar(maria) != first
    assert len(pinged) == 1


@pytest.mark.parametrize("batched", [False, True])
@pytest.mark.parametrize("rows", ["(:secret, 1), (:secret, 1)", "(1 :secret)", "('a', :secret), (NULL, 1)"])
def test_sql_errors_do_not_repeat_bound_values(db, rows, batched):
    secret = "it's hunter2"

    def work(conn):
        batch = Batch(conn)
        Sql(f"INSERT INTO namespaces (name, created_at) VALUES {rows}").into(batch if batched else conn, secret=secret)
        batch.send()

    with pytest.raises(DBAPIError) as caught:
        db.unit(work)
    logged = "".join(traceback.format_exception(caught.value))
    assert "INSERT INTO namespaces" in logged
    assert "hunter2" not in logged


def test_connections_that_die_right_after_connecting_mean_unavailable(maria):
    event.listen(maria._reads, "connect", lambda connection, _record: connection._sock.shutdown(socket.SHUT_RDWR))

    with pytest.raises(DatabaseUnavailable):
        Sql("SELECT 1").scalar(maria)
