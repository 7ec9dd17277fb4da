"""The requests of `fleet notify test`, with a row for each control host. Its reconciler stores the results there."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source, Sql, to_json

INSERT = Sql("""
    INSERT {ignore} INTO notification_tests (id, host, created_at, results) VALUES (:id, :host, {now}, :results)
""")
DELETE_OLD = Sql("DELETE FROM notification_tests WHERE created_at < {now} - :seconds * 1000000")
OPEN = Sql("""
    SELECT id FROM notification_tests
    WHERE host = :host AND results IS NULL AND created_at > {now} - :seconds * 1000000
    ORDER BY created_at LIMIT :limit
""")
ANSWER = Sql("UPDATE notification_tests SET results = :results WHERE id = :id AND host = :host")
OF_TEST = Sql("SELECT host, {now} - created_at AS age_us, results FROM notification_tests WHERE id = :id ORDER BY host")

Results = Sequence[Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class HostRow:
    host: str
    age_us: int
    results: Results | None  # None: the host has not answered


def add(conn: Connection, test_id: str, host: str, results: Results | None) -> None:
    INSERT.run(conn, id=test_id, host=host, results=None if results is None else to_json(results))


def delete_older(conn: Connection, seconds: int) -> None:
    DELETE_OLD.run(conn, seconds=seconds)


def open_ids(source: Source, host: str, seconds: int, limit: int) -> list[str]:
    return OPEN.scalars(source, host=host, seconds=seconds, limit=limit)


def answer(conn: Connection, test_id: str, host: str, results: Results) -> None:
    ANSWER.run(conn, id=test_id, host=host, results=to_json(results))


def rows_of(source: Source, test_id: str) -> list[HostRow]:
    rows = OF_TEST.all(source, id=test_id)
    return [HostRow(row["host"], row["age_us"], row["results"] and json.loads(row["results"])) for row in rows]
