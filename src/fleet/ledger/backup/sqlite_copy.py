"""Copies a SQLite ledger with SQLite's own backup interface, as `dump.py` does for MariaDB."""

import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import IO

from fleet.ledger.db.database import SQLITE_WAIT_SECONDS, Database
from fleet.model.errors import FleetError


def write(db: Database, target: IO[bytes]) -> None:
    with _scratch_file(db) as path:
        with _connect(db.url.database) as ledger, _connect(path) as copy:
            ledger.backup(copy)
        with path.open("rb") as file:
            shutil.copyfileobj(file, target)


def load(db: Database, source: IO[bytes], *, kept_table: str) -> None:
    """Replace all other tables in one transaction."""
    with _scratch_file(db) as path:
        with path.open("wb") as file:
            shutil.copyfileobj(source, file)
        with _connect(db.url.database) as ledger, _connect(path) as copy:
            (definition,) = ledger.execute("SELECT sql FROM sqlite_master WHERE name = ?", [kept_table]).fetchone()
            copy.execute(f"DROP TABLE IF EXISTS {kept_table}")
            copy.execute(definition)
            for row in ledger.execute(f"SELECT * FROM {kept_table}").fetchall():
                copy.execute(f"INSERT INTO {kept_table} VALUES ({', '.join('?' * len(row))})", row)
            copy.backup(ledger, progress=_refuse_lock)


def _refuse_lock(status: int, _remaining: int, _total: int) -> None:
    """Python would wait for a writer without a limit."""
    if status in {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED}:
        raise FleetError(f"the database file stayed locked for {SQLITE_WAIT_SECONDS} s; stop all daemons")


def _connect(path: Path | str | None) -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(str(path), timeout=SQLITE_WAIT_SECONDS, isolation_level=None))


@contextmanager
def _scratch_file(db: Database) -> Iterator[Path]:
    """Beside the ledger, because /tmp may be small."""
    try:
        with tempfile.TemporaryDirectory(prefix=".copy-", dir=Path(str(db.url.database)).parent) as folder:
            yield Path(folder) / "ledger"
    except (OSError, sqlite3.Error) as error:
        raise FleetError(f"{db.url.database} cannot be copied: {error}") from None
