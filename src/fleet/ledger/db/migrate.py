"""Schema migration. Alembic is imported only when a revision has to run, because the import slows a daemon's start."""

import fcntl
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pymysql
from sqlalchemy import Connection

from fleet.ledger.db import ledger_format, writer
from fleet.ledger.db.database import Database
from fleet.ledger.db.driver_errors import unavailable
from fleet.ledger.db.statements import Sql
from fleet.model.errors import DatabaseUnavailable

MIGRATIONS = Path(__file__).parents[1] / "migrations"
LOCK_TRIES_MAX = 60
FILE_TRIES_MAX = 600
FILE_PAUSE_SECONDS = 0.05
BUSY = "another process is migrating this database, or backing it up; try again when it has ended"
WRITER_CHANGED = "another member of the Galera cluster has become the writer; run the command again"

LockCheck = Callable[[], None]

# A named lock, because an empty database has no row to lock. Each wait is shorter than the read timeout.
LOCK = Sql("SELECT GET_LOCK(CONCAT('fleet-migrate-', MD5(DATABASE())), 2)")
UNLOCK = Sql("SELECT RELEASE_LOCK(CONCAT('fleet-migrate-', MD5(DATABASE())))")
# Also restores a deleted row; the reconciler then corrects its counters.
CLUSTER_ROW = Sql("INSERT {ignore} INTO cluster_capacity (id, updated_at) VALUES (1, {now})")


def migrate(db: Database) -> None:
    """Bring the schema up to date. Safe to repeat, and to run in several processes at once."""
    with migration_lock(db) as require_lock:
        if (current(db) or "") < head():
            run_alembic(db, "head", require_lock)
        else:
            ledger_format.require_own(current(db))
        db.unit(CLUSTER_ROW.run)


def run_alembic(db: Database, revision: str, require_lock: LockCheck = lambda: None) -> None:
    from fleet.ledger.migrations import runner  # noqa: PLC0415

    runner.upgrade(db, revision, require_lock)


def current(db: Database) -> str | None:
    """Return the revision of the schema, or None for an empty database."""
    with db.read() as conn:
        return ledger_format.read(conn)


def head() -> str:
    """Return the newest revision. Each file name starts with its revision."""
    return max(path.name.partition("_")[0] for path in MIGRATIONS.glob("versions/r*.py"))


@contextmanager
def migration_lock(db: Database) -> Iterator[LockCheck]:
    """A named lock stays behind if Galera's writer changes. The yielded function raises from then on."""
    if db.is_sqlite:
        with _file_lock(db):
            yield lambda: None
        return
    for _ in range(LOCK_TRIES_MAX):
        with db.read() as conn:
            if not LOCK.scalar(conn):
                continue
            try:
                if _is_on_writer(conn):  # the previous holder may have been a handover
                    yield partial(_require_writer, conn)
                    return
            finally:
                UNLOCK.run(conn)
        db.close()  # the next connection finds the new writer
    raise DatabaseUnavailable(BUSY)


def _is_on_writer(conn: Connection) -> bool:
    term: writer.Term | None = conn.info.get(writer.TERM)
    try:
        return term is None or writer.read(conn.connection).term == term
    except pymysql.Error as error:
        raise unavailable(error) from error


def _require_writer(conn: Connection) -> None:
    if not _is_on_writer(conn):
        raise DatabaseUnavailable(WRITER_CHANGED)


@contextmanager
def _file_lock(db: Database) -> Iterator[None]:
    """SQLite's own lock comes too late: a migration reads the revision before it writes."""
    if db.url.database in {None, "", ":memory:"}:
        yield
        return
    with open(f"{db.url.database}.migrating", "wb", opener=partial(os.open, mode=0o600)) as file:
        for _ in range(FILE_TRIES_MAX):
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                time.sleep(FILE_PAUSE_SECONDS)
        else:
            raise DatabaseUnavailable(BUSY)
        yield
