"""The ledger's databases: migrated once for the run, empty for each test."""

from __future__ import annotations

import copy
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy import make_url

from fleet.ledger.db.database import Database
from fleet.ledger.db.schema import metadata
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease
from tests.servers import MariaDBServer, fresh_database
from tests.support.databases.quick_schema import migrate_quickly

KEPT = frozenset({"cluster_capacity"})
AMOUNTS = [column.name for column in metadata.tables["cluster_capacity"].columns if column.name != "id"]
EMPTY = f"""
    {" ".join(f"DELETE FROM {name};" for name in metadata.tables if name not in KEPT)}
    UPDATE cluster_capacity SET {", ".join(f"{name} = 0" for name in AMOUNTS)};
"""
EMPTY_MARIADB = f"BEGIN NOT ATOMIC START TRANSACTION; {EMPTY} COMMIT; END"


@pytest.fixture(scope="session")
def sqlite_template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("template") / "ledger.db"
    database = Database(f"sqlite:///{path}")
    migrate_quickly(database)
    database.close()
    return path


@pytest.fixture(scope="session")
def mariadb_ledger(mariadb: MariaDBServer) -> Iterator[str]:
    with fresh_database(mariadb) as url:
        database = Database(url)
        migrate_quickly(database)
        database.close()
        yield url


@pytest.fixture
def sqlite_ledger_url(sqlite_template: Path, tmp_path: Path) -> str:
    path = tmp_path / "ledger.db"
    shutil.copyfile(sqlite_template, path)
    return f"sqlite:///{path}"


@pytest.fixture
def mariadb_ledger_url(mariadb: MariaDBServer, mariadb_ledger: str) -> str:
    """A migrated, empty ledger on MariaDB."""
    with mariadb.connect(make_url(mariadb_ledger).database) as connection:
        connection.query(EMPTY_MARIADB)
    return mariadb_ledger


def empty(database: Database) -> None:
    """Delete everything except the cluster row, in one round trip."""
    with closing(database.engine.raw_connection()) as connection, closing(connection.cursor()) as cursor:
        if database.is_sqlite:
            cursor.executescript(f"BEGIN IMMEDIATE; {EMPTY} COMMIT")
        else:
            cursor.execute(EMPTY_MARIADB)


@pytest.fixture(scope="session")
def sqlite_ledger(sqlite_template: Path, tmp_path_factory: pytest.TempPathFactory) -> str:
    path = tmp_path_factory.mktemp("shared") / "ledger.db"
    shutil.copyfile(sqlite_template, path)
    return f"sqlite:///{path}"


@pytest.fixture(scope="session")
def open_ledgers() -> Iterator[dict[str, Database]]:
    """By URL. The connections outlive a test: opening them takes longer than many tests."""
    databases: dict[str, Database] = {}
    yield databases
    for database in databases.values():
        database.close()


@pytest.fixture(params=["sqlite", "mariadb"])
def db_url(request: pytest.FixtureRequest, open_ledgers: dict[str, Database]) -> str:
    """A migrated, empty ledger, once on each backend."""
    url: str = request.getfixturevalue(f"{request.param}_ledger")
    if url not in open_ledgers:
        # A round trip costs less on a Unix socket. Connections that a test opens itself use TCP.
        query = f"?unix_socket={request.getfixturevalue('mariadb').socket}" if request.param == "mariadb" else ""
        open_ledgers[url] = Database(url + query)
    empty(open_ledgers[url])
    return url


@pytest.fixture
def db(db_url: str, open_ledgers: dict[str, Database]) -> Database:
    """A test that changes a session's settings must use `maria`, or open `db_url` itself."""
    return copy.copy(open_ledgers[db_url])  # with the same pools, but a `fault` of its own


@pytest.fixture
def maria(mariadb_ledger_url: str) -> Iterator[Database]:
    """The ledger on MariaDB only, for behaviour that SQLite's single writer cannot show."""
    database = Database(mariadb_ledger_url)
    yield database
    database.close()


@pytest.fixture
def lease(db: Database) -> LeaderLease:
    """The reconciler lease, held by the test."""
    taken = leases.acquire(db, "reconciler", "test", 600)
    assert taken is not None
    return taken
