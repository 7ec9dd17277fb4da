"""Revisions 1 to 8 only add to the schema, so they are derived from the `since` marks in `db/schema.py`.

`tests/ledger/migrations/test_derived.py` pins their DDL. Before you change or remove anything that they create,
write the old definition into that revision, as r0001 does for an index.
"""

from typing import Any

from alembic import op
from sqlalchemy import CheckConstraint, Column, Computed, DefaultClause, UniqueConstraint

from fleet.ledger.db.schema import TABLE_OPTIONS, metadata


def add(number: int) -> None:
    for table in metadata.tables.values():
        columns = [_bare_copy(column) for column in table.columns if _since(column, table) == number]
        if _since(table) == number:
            rules: list[Any] = []
            for rule in table.constraints:
                if isinstance(rule, CheckConstraint):
                    rules.append(CheckConstraint(str(rule.sqltext), name=rule.name))
                elif isinstance(rule, UniqueConstraint) and _since(rule, table, *rule.columns) == number:
                    rules.append(UniqueConstraint(*rule.columns.keys(), name=rule.name))
            op.create_table(table.name, *columns, *rules, if_not_exists=True, **TABLE_OPTIONS)
        else:
            for column in columns:
                op.add_column(table.name, column)
        for index in sorted(table.indexes, key=lambda index: str(index.name)):
            if _since(index, table, *index.columns) == number:
                index.create(op.get_bind(), checkfirst=True)


def _bare_copy(column: Column[Any]) -> Column[Any]:
    """Leave out its table, its index and its unique constraint. `add` creates the last two with their names."""
    generated = [] if column.computed is None else [Computed(column.computed.sqltext, column.computed.persisted)]
    default = column.server_default
    return Column(
        column.info.get("first_name", column.name),
        column.type,
        *generated,
        primary_key=column.primary_key,
        autoincrement=column.autoincrement,
        nullable=column.nullable,
        server_default=DefaultClause(default.arg) if isinstance(default, DefaultClause) else None,
    )


def _since(*items: Any) -> int:
    return max(int(item.info.get("since", 1)) for item in items)
