"""The real ledger on a SQLite database in memory, with a virtual clock."""

import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cache
from types import SimpleNamespace

from sqlalchemy.exc import DBAPIError

from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.db.schema import metadata
from fleet.ledger.quotas import quota_limits
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import DOCUMENT_DEFAULTS

TENANTS = ("one", "two")
SETTINGS = {
    **DOCUMENT_DEFAULTS,
    "CPU_OVERCOMMIT_RATIO": "1",
    "RAM_OVERCOMMIT_RATIO": "1",
    "REBALANCE_REST_SECONDS": "0",
}
# No invariant reads these tables, so a step that writes only them needs no check.
UNCHECKED = {"operations", "events", "decisions", "decision_bases", "leases", "tasks", "task_moves", "node_metrics"}


class Clock:
    def __init__(self) -> None:
        self.now_ms = 1_800_000_000_000

    def __call__(self) -> float:
        return self.now_ms / 1000

    def sleep(self, seconds: float) -> None:
        self.now_ms += round(seconds * 1000)


class Row(sqlite3.Row):
    __getattr__ = sqlite3.Row.__getitem__


class Result(sqlite3.Cursor):
    all = sqlite3.Cursor.fetchall
    first = sqlite3.Cursor.fetchone

    @property
    def returns_rows(self) -> bool:
        return self.description is not None

    def keys(self) -> list[str]:
        return [column[0] for column in self.description]

    def one(self) -> Row:
        (row,) = self.fetchall()
        return row

    def scalars(self) -> "Result":
        self.row_factory = lambda _cursor, row: row[0]
        return self


class DirectConnection:
    """The part of SQLAlchemy's connection that the ledger uses. The original would take a third of a run's time."""

    dialect = SimpleNamespace(name="sqlite")
    invalidated = False

    def __init__(self, sqlite: sqlite3.Connection) -> None:
        self.info: dict[str, object] = {}
        self._sqlite = sqlite

    def exec_driver_sql(self, statement: str, values=()) -> Result:
        try:
            return self._sqlite.cursor(Result).execute(statement, values)
        except sqlite3.Error as error:
            raise DBAPIError.instance(statement, None, error, sqlite3.Error) from error


Dump = dict[str, list[tuple]]  # the rows, by table


class Sqlite(sqlite3.Connection):
    """Compiling the ledger's statements takes longer than a short run, so the next world reuses the connection."""

    def __init__(self) -> None:
        super().__init__(":memory:", isolation_level=None, check_same_thread=False, cached_statements=2000)
        self.user: MemoryDatabase | None = None
        self.deserialize(_empty_ledger())
        self.row_factory = Row
        self.create_function("strftime", 2, self._strftime)
        self.create_function("note_change", 0, self._note_change)
        # The counters of AUTOINCREMENT come last, because inserts raise them.
        tables = self.execute("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name = 'sqlite_sequence'")
        self._columns = {
            table: [f"`{column['name']}`" for column in self.execute(f"PRAGMA table_info({table})")]
            for (table,) in tables.fetchall()
        }
        self.empty = self.dump()

    def dump(self) -> Dump:
        return {
            table: list(map(tuple, self.execute(f"SELECT {', '.join(columns)} FROM {table}")))
            for table, columns in self._columns.items()
        }

    def load(self, dump: Dump) -> None:
        for table, columns in self._columns.items():
            self.execute(f"DELETE FROM {table}")
            self.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' * len(columns))})", dump[table])

    def _strftime(self, form: str, _now: str) -> str:
        """Stands in for SQLite's function, in the two forms of which the ledger's `{now}` consists."""
        seconds, milliseconds = divmod(self.user.now_ms(), 1000)
        return str(seconds) if form == "%s" else f"{seconds % 60:02}.{milliseconds:03}"

    def _note_change(self) -> None:
        self.user.has_changed = True


_idle: list[Sqlite] = []


class MemoryDatabase(Database):
    """All reads and writes share one connection, because only one thread runs at a time."""

    def __init__(self, clock: Clock) -> None:
        self.has_changed = True
        self.clock = clock
        self.sqlite = _idle.pop() if _idle else Sqlite()
        self.sqlite.user = self
        self.sqlite.load(self.sqlite.empty)
        self._answers: dict[tuple, list[sqlite3.Row]] = {}  # of `rows`; most steps write nothing
        self._answers_as_of = 0
        self._connection = DirectConnection(self.sqlite)
        super().__init__("sqlite://", sleep=clock.sleep, monotonic=clock)

    def now_ms(self) -> int:
        return self.clock.now_ms

    def rows(self, statement: str, *values: object) -> list[sqlite3.Row]:
        """Read for the simulation itself, which is many times quicker than the ledger's views."""
        if self._answers_as_of != self.writes:
            self._answers_as_of = self.writes
            self._answers.clear()
        if (statement, values) not in self._answers:
            self._answers[statement, values] = self.sqlite.execute(statement, values).fetchall()
        return list(self._answers[statement, values])

    @property
    def writes(self) -> int:
        return self.sqlite.total_changes

    def contents(self) -> list[tuple]:
        tables = [table for table in metadata.tables if table != "snapshot_hosts"]  # it names a temporary folder
        return [tuple(row) for table in tables for row in self.rows(f"SELECT * FROM {table}")]

    @contextmanager
    def read(self) -> Iterator[DirectConnection]:
        yield self._connection

    def close(self, *, inherited: bool = False) -> None:
        _idle.append(self.sqlite)

    def _engine(self, pool_size: int, *, autocommit: bool) -> None:
        return None

    def _attempt(self, work, callbacks):
        self.clock.now_ms += 1  # each transaction has its own time, as on MariaDB
        self.sqlite.execute("BEGIN")
        try:
            result = work(self._connection)
        except BaseException:
            self.sqlite.rollback()
            raise
        self.sqlite.commit()
        return result


@cache
def _empty_ledger() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        database = Database(f"sqlite:///{folder}/ledger.db")
        migrate(database)
        for tenant in TENANTS:
            namespaces.ensure(database, tenant)
        # It refuses nothing, but its counters must verify after every step.
        quota_limits.put(database, TENANTS[0], lambda _present: {"instances": 1000}, by=FLEET)
        for key, value in SETTINGS.items():
            cluster_config.store(database, key, value, by=FLEET)
        database.close()
        with closing(sqlite3.connect(f"{folder}/ledger.db", isolation_level=None)) as connection:
            connection.execute("DELETE FROM snapshot_policies")  # its start is a real time, which no seed repeats
            connection.execute("PRAGMA journal_mode = DELETE")
            connection.execute("DELETE FROM events")  # these four have the real time
            connection.execute("UPDATE config SET updated_at = 0")
            connection.execute("UPDATE namespaces SET created_at = 0")
            connection.execute("UPDATE namespace_quotas SET updated_at = 0")
            for table in sorted(metadata.tables.keys() - UNCHECKED):
                for write in ("INSERT", "UPDATE", "DELETE"):
                    trigger = f"CREATE TRIGGER {table}_{write} AFTER {write} ON {table}"
                    connection.execute(f"{trigger} BEGIN SELECT note_change(); END")
            return connection.serialize()
