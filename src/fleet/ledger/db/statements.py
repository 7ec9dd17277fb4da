"""SQL that is written once for MariaDB and SQLite, batches that share a round trip, and rows as dataclasses."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from decimal import Decimal
from enum import EnumType
from functools import cache, lru_cache
from typing import Any, NamedTuple, TypeVar, get_args, get_origin, get_type_hints

import pymysql
from sqlalchemy import Connection, CursorResult
from sqlalchemy.exc import DBAPIError
from typing_extensions import is_typeddict

from fleet.ledger.db import writer
from fleet.ledger.db.database import COMMITTED, DRY_RUN, Database
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DIMENSIONS, Amounts

T = TypeVar("T")
Record = Mapping[str, Any]
Source = Connection | Database

_BIND = re.compile(r"(?<![:\w]):([a-z_]\w*)")
_LIST = re.compile(r"(?<=\bIN ):(\w+)")
_OPTIONAL = re.compile(r"\[([^]:]* :(\w+)[^]]*)]")
_INDEX_HINT = re.compile(r" FORCE INDEX \(\w+\)")
# Each part for MariaDB and for SQLite. `now` avoids local time, which repeats an hour when daylight saving ends.
_PARTS = {
    "now": (
        "(UNIX_TIMESTAMP() * 1000000 + MICROSECOND(NOW(6)))",
        "(CAST(strftime('%s', 'now') AS INTEGER) * 1000000 + CAST(substr(strftime('%f', 'now'), 4) AS INTEGER) * 1000)",
    ),
    "greatest": ("GREATEST", "MAX"),
    "least": ("LEAST", "MIN"),
    "merge_patch": ("JSON_MERGE_PATCH", "json_patch"),
    "json_text": ("JSON_VALUE", "json_extract"),
    "for_update": ("FOR UPDATE", ""),
    "skip_locked": ("SKIP LOCKED", ""),
    "by_primary_key": ("FORCE INDEX (PRIMARY)", ""),
    "straight_join": ("STRAIGHT_JOIN", "CROSS JOIN"),  # the left table is read first
    "share": ("LOCK IN SHARE MODE", ""),
    "ignore": ("IGNORE", "OR IGNORE"),
    "or_update": ("ON DUPLICATE KEY UPDATE", "ON CONFLICT DO UPDATE SET"),
}
NO_WAIT = "innodb_lock_wait_timeout = 0"
to_json = json.JSONEncoder(separators=(",", ":")).encode


class Sql:
    """A statement template. It bypasses SQLAlchemy's compiler, which is too slow for the create path.

        :name            a bound value
        IN :names        a bound collection; an empty one matches no row, even after NOT IN
        [AND a = :name]  a clause that is left out if its first value is None
        {now}            one of `_PARTS`
        FORCE INDEX (a)  left out for SQLite

    `setting` is a MariaDB session variable for this statement only. A read from a `Database` borrows a connection.
    """

    def __init__(self, template: str, setting: str = "") -> None:
        self._template = " ".join(template.split())
        self._prefix = f"SET STATEMENT {setting} FOR " if setting else ""
        self._optional = [name for _, name in _OPTIONAL.findall(self._template)]

    def prepare(self, dialect: str, values: Record) -> tuple[str, dict[str, Any]]:
        """Return the text and only the values that it uses: the driver escapes every value it is given."""
        omitted = tuple(name for name in self._optional if values[name] is None)
        text, names, lists = _render(self._template, dialect, omitted)
        bound = {name: values[name] for name in names}
        for name in lists:
            items = tuple(bound[name]) or (None,)
            bound[name] = to_json(items) if dialect == "sqlite" else items
        return text if dialect == "sqlite" else self._prefix + text, bound

    def run(self, conn: Connection, values: Record | None = None, /, **more: Any) -> CursorResult[Any]:
        return conn.exec_driver_sql(*self._prepare_for(conn, {**(values or {}), **more}))

    def into(self, target: Connection | Batch, values: Record | None = None, /, **more: Any) -> None:
        """Run the statement now on a connection, or add it to a batch."""
        if isinstance(target, Batch):
            target.add(self, {**(values or {}), **more})
        else:
            self.run(target, values, **more)

    def all(self, source: Source, /, **values: Any) -> list[dict[str, Any]]:
        if isinstance(source, Database):
            with source.read() as conn:
                return self.all(conn, **values) if source.is_sqlite else self._read_from_driver(conn, values)
        result = self.run(source, values)
        return self._records(list(result.keys()), result.fetchall())

    def first(self, source: Source, /, **values: Any) -> dict[str, Any] | None:
        return next(iter(self.all(source, **values)), None)

    def one(self, source: Source, /, **values: Any) -> dict[str, Any]:
        (row,) = self.all(source, **values)
        return row

    def scalars(self, source: Source, /, **values: Any) -> list[Any]:
        return [next(iter(row.values())) for row in self.all(source, **values)]

    def scalar(self, source: Source, /, **values: Any) -> Any:
        return next(iter(self.scalars(source, **values)), None)

    def load(self, cls: type[T], source: Source, /, **values: Any) -> list[T]:
        return [from_row(cls, row) for row in self.all(source, **values)]

    def _prepare_for(self, conn: Connection, values: Record) -> tuple[str, dict[str, Any]]:
        return self.prepare(conn.dialect.name, values)

    def _read_from_driver(self, conn: Connection, values: Record) -> list[dict[str, Any]]:
        """For a short read, SQLAlchemy's execution and its result cost about as much as the driver."""
        text, bound = self._prepare_for(conn, values)
        try:
            with closing(conn.connection.cursor()) as cursor:
                cursor.execute(text, bound)
                return self._records([column[0] for column in cursor.description], cursor.fetchall())
        except pymysql.Error as error:
            raise DBAPIError.instance(text, None, error, pymysql.Error, dialect=conn.dialect) from error

    def _records(self, names: Sequence[str], rows: Iterable[Sequence[Any]]) -> list[dict[str, Any]]:
        return [dict(zip(names, row, strict=True)) for row in rows]


@cache
def _render(template: str, dialect: str, omitted: tuple[str, ...]) -> tuple[str, set[str], set[str]]:
    """Return the text for the driver, the names of its values, and the names of those that are collections."""
    text = _OPTIONAL.sub(lambda clause: "" if clause[2] in omitted else clause[1], template)
    names = set(_BIND.findall(text))
    lists = set(_LIST.findall(text))
    text = text.format(**{name: sqlite if dialect == "sqlite" else mysql for name, (mysql, sqlite) in _PARTS.items()})
    if dialect == "sqlite":
        text = _INDEX_HINT.sub("", text)
        return _LIST.sub(r"(SELECT value FROM json_each(:\1))", text), names, lists
    return _BIND.sub(r"%(\1)s", text.replace("%", "%%")), names, lists


class Insert(Sql):
    """An `INSERT … VALUES (…)`. A batch joins all its rows into one statement, at the position of the first."""


class FreshSelect(Sql):
    """A SELECT that grants a right, so a Galera member that is behind or cut off must not answer it.

    It costs a message to the cluster. Inside a unit, the stamp gives the same guarantee.
    """

    def __init__(self, template: str) -> None:
        super().__init__(template)
        self._on_galera = Sql(template, writer.SYNC_WAIT)

    def _prepare_for(self, conn: Connection, values: Record) -> tuple[str, dict[str, Any]]:
        statement = self._on_galera if writer.TERM in conn.info else self
        return statement.prepare(conn.dialect.name, values)


class WideSelect(Sql):
    """A frequent SELECT of many integer or text columns, separated by commas. Each row travels as one JSON array.

    PyMySQL spends more time on the descriptions of twenty columns than on the rest of the query. `documents` are JSON
    columns. They travel beside the array, because MariaDB would nest them and SQLite would quote them.
    """

    def __init__(self, columns: str, rest: str, documents: Sequence[str] = ()) -> None:
        listed = [column.strip() for column in columns.split(",")]
        self._names = [re.split(r"[. ]", column)[-1] for column in (*listed, *documents)]
        array = f"JSON_ARRAY({', '.join(column.partition(' AS ')[0] for column in listed)}) AS a"
        super().__init__(f"SELECT {', '.join((array, *documents))} {rest}")

    def decode(self, array: str, *documents: str | None) -> dict[str, Any]:
        return dict(zip(self._names, (*json.loads(array), *documents), strict=True))

    def _records(self, names: Sequence[str], rows: Iterable[Sequence[Any]]) -> list[dict[str, Any]]:
        return [self.decode(*row) for row in rows]


class FreshWideSelect(WideSelect, FreshSelect):
    """A `WideSelect` that grants a right."""


class StatementResult(NamedTuple):
    matched: int
    rows: Sequence[Sequence[Any]]  # of a SELECT

    @property
    def row(self) -> Sequence[Any] | None:
        return self.rows[0] if self.rows else None


class Batch:
    """Statements of one transaction that are sent in one round trip. The first error ends the batch and is raised.

    Only this class sends multi-statement text; the driver escapes all but integers. SQLite runs them one by one.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._statements: list[tuple[Sql, list[Record]]] = []
        self._inserts: dict[Sql, list[Record]] = {}

    def __len__(self) -> int:
        return len(self._statements)

    def add(self, statement: Sql, values: Record) -> None:
        rows = self._inserts.setdefault(statement, []) if isinstance(statement, Insert) else []
        if not rows:
            self._statements.append((statement, rows))
        rows.append(values)

    def send(self) -> list[StatementResult]:
        statements = self._statements
        self._statements = []
        self._inserts = {}
        if self.connection.dialect.name == "sqlite" or not statements:
            return [self._run(statement, rows) for statement, rows in statements]
        cursor = self.connection.connection.cursor()
        escape = lru_cache(maxsize=None, typed=True)(cursor.connection.escape)  # the rows repeat most of their values
        templates = []
        texts = []
        results = list[StatementResult]()
        for statement, rows in statements:
            (template, first), *more = (statement.prepare("mysql", row) for row in rows)
            row_template = template.partition(" VALUES ")[2]
            further_rows = (row_template % _literals(values, escape) for _, values in more)
            templates.append(template)
            texts.append(", ".join([template % _literals(first, escape), *further_rows]))
        try:
            cursor.execute(";\n".join(texts))
            while not results or cursor.nextset():
                results.append(StatementResult(cursor.rowcount, cursor.fetchall() if cursor.description else ()))
        except pymysql.Error as error:
            failed = templates[min(len(results), len(templates) - 1)]
            raise DBAPIError.instance(failed, None, error, pymysql.Error, dialect=self.connection.dialect) from error
        finally:
            cursor.close()
        return results

    def commit(self) -> list[StatementResult]:
        """Send the batch together with COMMIT. The batch must be the whole transaction and safe to repeat."""
        if self.connection.dialect.name == "sqlite" or self.connection.info.get(DRY_RUN):
            return self.send()
        count = len(self)
        if writer.TERM in self.connection.info:
            self.add(_STAMP, {})
            self.add(_REQUIRE_STAMP, {})
        self.add(_COMMIT, {})
        results = self.send()
        self.connection.info[COMMITTED] = True
        return results[:count]

    def _run(self, statement: Sql, rows: list[Record]) -> StatementResult:
        results = [statement.run(self.connection, row) for row in rows]
        if not results[0].returns_rows:
            return StatementResult(sum(result.rowcount for result in results), ())
        found = results[0].all()
        return StatementResult(len(found), found)


def _literals(values: Record, escape: Callable[[Any], str]) -> dict[str, int | str]:
    """Like the driver's `mogrify`, which takes three calls to write each integer."""
    return {name: value if type(value) is int else escape(value) for name, value in values.items()}


_STAMP = Sql(writer.STAMP)
_REQUIRE_STAMP = Sql(writer.REQUIRE_STAMP)
_COMMIT = Sql("COMMIT")
NOW = Sql("SELECT {now} AS now_us")


def each(template: str, names: Iterable[str] = CLUSTER_DIMENSIONS, joiner: str = ", ") -> str:
    """Repeat a piece of SQL with `#` replaced by each name, by default `cpus`, `memory_mb` and `disk_gb`."""
    return joiner.join(template.replace("#", name) for name in names)


@cache
def newest_of_states(template: str, states: tuple[str, ...]) -> Sql:
    """Merge the newest `:limit` rows of several states. `template` selects `at` and `uuid` for the state `#`.

    An index on state and time orders only the rows of one state. This is one statement, so that a row which changes
    its state meanwhile appears exactly once.
    """
    parts = each(f"SELECT * FROM ({template}) of_#", states, " UNION ALL ")
    return Sql(f"{parts} ORDER BY at DESC, uuid DESC LIMIT :limit")


def amounts_of(row: Record, prefix: str = "") -> Amounts:
    """Read columns such as `used_cpus`. A dimension without a column is 0."""
    return Amounts(*(int(row.get(prefix + name, 0)) for name in DIMENSIONS))


def columns_of(**groups: Amounts) -> dict[str, int]:
    """Turn `used=amounts` into `used_cpus`, `used_memory_mb` and `used_disk_gb`."""
    return {f"{group}_{name}": getattr(groups[group], name) for group in groups for name in CLUSTER_DIMENSIONS}


def decimal_of(value: Any) -> Decimal:
    """Convert a DECIMAL column, which SQLite returns as a float, to three exact places."""
    return Decimal(str(value)).quantize(Decimal("0.001"))


def from_row(cls: type[T], row: Record, /, **given: Any) -> T:
    """Build a dataclass from the columns that are named like its fields; a field `x_at_us` reads the column `x_at`.

    Flags, enums, decimals and JSON are converted to the type of the field. `given` fields are taken as they are.
    """
    for name, column, convert, optional in _fields(cls):  # type: ignore[arg-type]  # classes are hashable
        if column in row and name not in given:
            value = row[column]
            given[name] = value if convert is None or (optional and value is None) else convert(value)
    return cls(**given)


@cache
def _fields(cls: type) -> list[tuple[str, str, Callable[[Any], Any] | None, bool]]:
    converters: dict[Any, Callable[[Any], Any]] = {
        bool: bool,
        bytes: lambda blob: bytes(blob or b""),
        Decimal: decimal_of,
        Mapping: lambda text: json.loads(text) if text else {},
        Sequence: json.loads,
    }
    fields = []
    for name, hint in get_type_hints(cls).items():
        optional = type(None) in get_args(hint)
        kind = get_args(hint)[0] if optional else hint
        if is_typeddict(kind):
            kind = Mapping
        convert = kind if isinstance(kind, EnumType) else converters.get(get_origin(kind) or kind)
        fields.append((name, name.removesuffix("_us"), convert, optional))
    return fields
