"""The ledger's databases: migrated once for the run, empty for each test."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pymysql
import pytest
from sqlalchemy import make_url

from fleet.ledger.db.database import Database
from fleet.ledger.db.database_servers import driver_options
from fleet.ledger.db.schema import metadata
from fleet.ledger.records import leases
from fleet.ledger.records.leases import LeaderLease
from tests.servers import MariaDBServer, fresh_database
from tests.support.quick_schema import migrate_quickly

KEPT = frozenset({"cluster_capacity"})
AMOUNTS = [column.name for column in metadata.tables["cluster_capacity"].columns if column.name != "id"]
EMPTY = f"""BEGIN NOT ATOMIC
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    {" ".join(f"DELETE FROM {name};" for name in metadata.tables if name not in KEPT)}
    UPDATE cluster_capacity SET {", ".join(f"{name} = 0" for name in AMOUNTS)};
    COMMIT;
END"""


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
def mariadb_ledger_url(mariadb_ledger: str) -> str:
    """A migrated, empty ledger on MariaDB."""
    empty(mariadb_ledger)
    return mariadb_ledger


def empty(url: str) -> None:
    """Delete everything in a ledger on MariaDB except the cluster row, in one round trip."""
    address = make_url(url)
    login = address.translate_connect_args(username="user")
    with pymysql.connect(**login, **driver_options(address)) as connection, connection.cursor() as cursor:
        cursor.execute(EMPTY)


@pytest.fixture(params=["sqlite", "mariadb"])
def db_url(request: pytest.FixtureRequest) -> str:
    """A migrated, empty ledger, once on each backend."""
    return str(request.getfixturevalue(f"{request.param}_ledger_url"))


@pytest.fixture
def db(db_url: str) -> Iterator[Database]:
    database = Database(db_url)
    yield database
    database.close()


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
