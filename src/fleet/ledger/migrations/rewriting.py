"""Rewriting of stored rows, for revisions. Released revisions call this module, so its behaviour must not change.

MariaDB commits each batch, because Galera limits the size of a transaction. An interrupted revision starts again, so
it must recognize the rows that it has rewritten already.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from alembic import op
from sqlalchemy import text

BATCH_ROWS = 1000

Row = dict[str, Any]


def batches(
    table: str, *, key: Sequence[str], columns: Sequence[str] = (), documents: Sequence[str] = (), where: str = "1 = 1"
) -> Iterator[list[Row]]:
    """Yield the rows that meet the SQL condition `where`, and commit what the caller has written for each batch.

    `key` is the primary key. `documents` are JSON columns, which are decoded; NULL becomes None.
    """
    conn = op.get_bind()
    select = f"SELECT {', '.join((*key, *columns, *documents))} FROM {table} WHERE ({where})"
    order = f"ORDER BY {', '.join(key)} LIMIT {BATCH_ROWS}"
    found = conn.execute(text(f"{select} {order}")).mappings().all()
    while found:
        yield [{**row, **{name: _decoded(row[name]) for name in documents}} for row in found]
        if conn.dialect.name != "sqlite":
            conn.execute(text("COMMIT"))
        if len(found) < BATCH_ROWS:
            return
        last = {name: found[-1][name] for name in key}
        found = conn.execute(text(f"{select} AND ({_after(key)}) {order}"), last).mappings().all()


def rewrite(
    table: str,
    changes_of: Callable[[Row], Mapping[str, Any] | None],
    *,
    key: Sequence[str],
    columns: Sequence[str] = (),
    documents: Sequence[str] = (),
    where: str = "1 = 1",
) -> None:
    """Give each row of `batches` the values that `changes_of` returns for it, by column. None leaves the row alone.

    Each changed row costs a round trip. For a change that SQL can express, a plain UPDATE is much faster.
    """
    conn = op.get_bind()
    is_this_row = " AND ".join(f"{name} = :key_{name}" for name in key)
    for rows in batches(table, key=key, columns=columns, documents=documents, where=where):
        # Rows with the same columns share a statement: on Galera, each statement first checks the writer.
        updates = defaultdict(list)
        for row in rows:
            changes = changes_of(row)
            if not changes:
                continue
            assignments = ", ".join(f"{name} = :{name}" for name in changes)
            values = {name: encoded(value) if name in documents else value for name, value in changes.items()}
            values |= {f"key_{name}": row[name] for name in key}
            updates[f"UPDATE {table} SET {assignments} WHERE {is_this_row}"].append(values)
        for statement, values_of_rows in updates.items():
            conn.execute(text(statement), values_of_rows)


def encoded(document: Any) -> str | None:
    return None if document is None else json.dumps(document, separators=(",", ":"))


def _decoded(stored: str | None) -> Any:
    return None if stored is None else json.loads(stored)


def _after(key: Sequence[str]) -> str:
    """MariaDB would not use the index for `(a, b) > (:a, :b)`."""
    first, *others = key
    if not others:
        return f"{first} > :{first}"
    return f"{first} > :{first} OR ({first} = :{first} AND ({_after(others)}))"
