"""SQL statements that are written once for MariaDB and SQLite, and batches of them that share a round trip."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import pymysql
from sqlalchemy import Connection, CursorResult
from sqlalchemy.exc import DBAPIError

Record = Mapping[Any, Any]
"""A row by column name."""

COMMITTED = "fleet_committed"
"""The key in `Connection.info` that tells a unit that its batch has committed."""

_BIND = re.compile(r"(?<![:\w]):([a-z_][a-z0-9_]*)")
# Neither goes through a local time: where a clock is put back, an hour of those comes twice.
_NOW = {
    "mysql": "(UNIX_TIMESTAMP() * 1000000 + MICROSECOND(NOW(6)))",
    "sqlite": (
        "(CAST(strftime('%s', 'now') AS INTEGER) * 1000000 + CAST(substr(strftime('%f', 'now'), 4) AS INTEGER) * 1000)"
    ),
}


class Sql:
    """A statement written once: `:name` binds, `{now}` is the database's time, `{greatest}` its `max` of two."""

    def __init__(self, template: str, **only: str) -> None:
        """Keep the template; `only` gives parts that differ: `Sql("… {wait}", mysql_wait="FOR UPDATE")`."""
        self._texts = {name: _render(template, name, only) for name in _NOW}
        self._binds = frozenset(_BIND.findall(" ".join((template, *only.values()))))

    def text(self, dialect: str) -> str:
        """Return the statement in the dialect's own spelling."""
        return self._texts[dialect]

    def run(self, conn: Connection, params: Mapping[str, Any] | None = None, **binds: Any) -> CursorResult[Any]:
        """Execute on `conn`, past SQLAlchemy's compiler: the hot path pays for the statement only."""
        dialect = conn.dialect.name
        text = self._texts["mysql" if dialect == "mariadb" else dialect]
        return conn.exec_driver_sql(text, self._given(params, binds))

    def into(self, target: Connection | Batch, params: Mapping[str, Any] | None = None, **binds: Any) -> None:
        """Execute without looking at the answer: at once on a connection, together with others in a batch."""
        if isinstance(target, Batch):
            target.add(self, self._given(params, binds))
        else:
            self.run(target, params, **binds)

    def _given(self, params: Mapping[str, Any] | None, binds: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the values of what the statement names, and no others: the driver writes out all that it is given."""
        given = {**(params or {}), **binds}
        if len(given) <= len(self._binds):
            return given
        return {name: value for name, value in given.items() if name in self._binds}


class Insert(Sql):
    """An `INSERT … VALUES (…)`. A batch joins all its rows into one statement, at the place of the first."""


class WideSelect(Sql):
    """A frequent SELECT of many columns that are whole numbers or texts. Each row travels as one JSON array.

    PyMySQL spends more time on the descriptions of twenty columns than on the rest of the query.
    """

    def __init__(self, columns: Iterable[str], rest: str, documents: Sequence[str] = ()) -> None:
        """Take columns as `name`, `table.name` or `expression AS name`, and the statement from `FROM` on.

        `documents` are JSON columns. They travel beside the array: MariaDB would nest them, SQLite would quote them.
        """
        listed = [column.strip() for column in columns]
        self._names = [re.split(r"[. ]", column)[-1] for column in (*listed, *documents)]
        array = f"JSON_ARRAY({', '.join(column.partition(' AS ')[0] for column in listed)}) AS a"
        super().__init__(f"SELECT {', '.join((array, *documents))} {rest}")

    def all(self, conn: Connection, **binds: Any) -> list[dict[str, Any]]:
        """Return the rows, by column name."""
        return [self.decode(*row) for row in self.run(conn, binds).fetchall()]

    def decode(self, array: str, *documents: str | None) -> dict[str, Any]:
        """Return one row of the answer, by column name."""
        values = (*json.loads(array), *(text and json.loads(text) for text in documents))
        return dict(zip(self._names, values, strict=True))


LISTED_MAX = 64
"""Statements of a list keep as many lengths each, those asked for last."""


class SqlOfLists:
    """A statement with lists, written once: `uuid IN ({uuids})` becomes as many binds as values are given."""

    def __init__(self, template: str, **only: str) -> None:
        """Keep the template; `only` as in `Sql`."""
        self._of = lru_cache(LISTED_MAX)(lambda lengths: Sql(_with_binds(template, lengths), **only))

    def run(self, conn: Connection, lists: Mapping[str, Collection[int | str]], **binds: Any) -> CursorResult[Any]:
        """Execute with values for each list, at least one in each."""
        statement = self._of(tuple((name, len(values)) for name, values in lists.items()))
        listed = {f"{name}_{at}": value for name, values in lists.items() for at, value in enumerate(values)}
        return statement.run(conn, listed, **binds)


def _with_binds(template: str, lengths: tuple[tuple[str, int], ...]) -> str:
    for name, length in lengths:
        template = template.replace(f"{{{name}}}", ", ".join(f":{name}_{at}" for at in range(length)))
    return template


@dataclass(frozen=True, slots=True)
class Answer:
    """What one statement of a batch answered: rows matched or found, and the first row that it returned."""

    matched: int
    row: tuple[Any, ...] | None


class Batch:
    """Statements of one transaction that are sent in one round trip: on a network, round trips are the cost.

    On SQLite, where there is no wire, they run one after the other. The first error ends the batch: it is raised, and
    the unit rolls back. The `multi-statement` ability of the wire is used here only, on statements whose values the
    driver has escaped.
    """

    def __init__(self, conn: Connection) -> None:
        """Collect for `conn`; nothing is sent yet."""
        self._conn = conn
        self._statements: list[tuple[Sql, list[Mapping[str, Any]]]] = []
        self._inserts: dict[Sql, list[Mapping[str, Any]]] = {}

    @property
    def connection(self) -> Connection:
        """Return the connection of its transaction."""
        return self._conn

    def __len__(self) -> int:
        return len(self._statements)

    def add(self, statement: Sql, params: Mapping[str, Any]) -> None:
        """Add a statement behind the others."""
        rows = self._inserts.setdefault(statement, []) if isinstance(statement, Insert) else []
        if not rows:
            self._statements.append((statement, rows))
        rows.append(params)

    def send(self) -> list[Answer]:
        """Send everything and return the answers in order."""
        statements, self._statements, self._inserts = self._statements, [], {}
        if not statements:
            return []
        if self._conn.dialect.name == "sqlite":
            return [_answer([statement.run(self._conn, row) for row in rows]) for statement, rows in statements]
        return self._send_together(statements)

    def commit(self) -> list[Answer]:
        """Send everything with the COMMIT. For a unit that is this batch alone, and is safe to repeat."""
        if self._conn.dialect.name == "sqlite":
            return self.send()
        self.add(_COMMIT, {})
        answers = self.send()
        self._conn.info[COMMITTED] = True
        return answers[:-1]

    def _send_together(self, statements: list[tuple[Sql, list[Mapping[str, Any]]]]) -> list[Answer]:
        cursor = self._conn.connection.cursor()
        texts = []
        for statement, (first, *more) in statements:
            text = statement.text("mysql")
            values = text.partition(" VALUES ")[2]
            texts.append(", ".join([cursor.mogrify(text, first), *(cursor.mogrify(values, row) for row in more)]))
        answers: list[Answer] = []
        try:
            cursor.execute(";\n".join(texts))
            answers.append(Answer(cursor.rowcount, cursor.fetchone() if cursor.description else None))
            while cursor.nextset():
                answers.append(Answer(cursor.rowcount, cursor.fetchone() if cursor.description else None))
        except pymysql.Error as error:
            raise DBAPIError.instance(
                statements[min(len(answers), len(statements) - 1)][0].text("mysql"),
                None,
                error,
                pymysql.Error,
                dialect=self._conn.dialect,
            ) from error
        finally:
            cursor.close()
        return answers


def _answer(results: list[CursorResult[Any]]) -> Answer:
    if not results[0].returns_rows:
        return Answer(sum(result.rowcount for result in results), None)
    rows = results[0].all()
    return Answer(len(rows), tuple(rows[0]) if rows else None)


def _render(template: str, dialect: str, only: Mapping[str, str]) -> str:
    parts = {
        "now": _NOW[dialect],
        "greatest": "GREATEST" if dialect == "mysql" else "MAX",
        "for_update": "FOR UPDATE" if dialect == "mysql" else "",
        "share": "LOCK IN SHARE MODE" if dialect == "mysql" else "",
    }
    prefix = f"{dialect}_"
    names = {key.split("_", 1)[1] for key in only}
    parts.update({name: only.get(prefix + name, "") for name in names})
    text = " ".join(template.split()).format(**parts)
    if dialect == "mysql":
        text = _BIND.sub(r"%(\1)s", text.replace("%", "%%"))
    return text


_COMMIT = Sql("COMMIT")
