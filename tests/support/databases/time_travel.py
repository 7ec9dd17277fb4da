"""Shifts or freezes the database clock without editing stored timestamps.

MariaDB uses the session time (`SET timestamp`). On SQLite, `strftime` is overridden on the connections in use. On both,
a connection reads the shifted clock once per checkout.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from decimal import Decimal
from typing import Any, Final

from sqlalchemy import Connection, event

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database

SECOND_US: Final = 1_000_000
TICK_US: Final = 1_000
"""The smallest time step on both databases, set by SQLite's clock resolution."""
READING: Final = "what this connection's clock shows"


@contextmanager
def ago(db: Database, seconds: float) -> Iterator[None]:
    """Shift the clock of `db` back by this many seconds inside the block; negative values shift it forward."""
    behind_us = round(seconds * SECOND_US)
    with _clock(db, "UNIX_TIMESTAMP(SYSDATE(6)) - %s", seconds, lambda: _host_us() - behind_us):
        yield


@contextmanager
def still(db: Database, at_us: int | None = None) -> Iterator[int]:
    """Freeze the clock of `db` at the given or current time, to hit a boundary exactly. Yield that time."""
    frozen_us = now_us(db) if at_us is None else at_us
    with _clock(db, "%s", Decimal(frozen_us) / SECOND_US, lambda: frozen_us):
        yield frozen_us


def present(conn: Connection) -> None:
    """Reset a connection's shifted clock to the present in mid-transaction."""
    conn.info[READING] = _host_us()
    if conn.dialect.name != "sqlite":
        conn.exec_driver_sql("SET timestamp = DEFAULT")


@contextmanager
def _clock(db: Database, mariadb: str, given: float | Decimal, sqlite: Callable[[], int]) -> Iterator[None]:
    """Override the time on every connection that `db` checks out, by a server expression or a clock reading."""
    engines = (db.engine, db._reads)

    def put_back(connection: Any, record: Any, _proxy: object) -> None:
        if db.is_sqlite:
            # Use one reading for both forms: two readings across a second boundary would give a wrong timestamp.
            record.info[READING] = sqlite()
            connection.create_function("strftime", 2, lambda form, _now: _sqlite_time(form, record.info[READING]))
            return
        with connection.cursor() as cursor:
            cursor.execute(f"SET timestamp = {mariadb}", (given,))

    # Use fresh connections before and after: SQLite's prepared statements keep their old clock function.
    db.close()
    for engine in engines:
        event.listen(engine, "checkout", put_back)
    try:
        yield
    finally:
        for engine in engines:
            event.remove(engine, "checkout", put_back)
        db.close()


def _host_us() -> int:
    return time.time_ns() // 1000


def _sqlite_time(form: str, reading_us: int) -> str:
    """The two forms that the ledger asks for: whole seconds since 1970, and seconds with milliseconds."""
    whole, rest_us = divmod(reading_us, SECOND_US)
    return str(whole) if form == "%s" else f"{whole % 60:02}.{rest_us // 1000:03}"
