"""The schema as the database reports it, in a form that can be compared."""

from __future__ import annotations

from typing import Any

from sqlalchemy import inspect

from fleet.ledger.db.database import Database


def reflected(db: Database, *, without: str = "alembic_version") -> dict[str, Any]:
    """Return the server's table definitions in a comparable form."""
    found = inspect(db.engine)
    return {
        table: {
            "columns": {
                column["name"]: (
                    str(column["type"]),
                    column["nullable"],
                    column["default"],
                    _expression(column),
                )
                for column in found.get_columns(table)
            },
            "primary key": found.get_pk_constraint(table)["constrained_columns"],
            "unique": sorted(tuple(item["column_names"]) for item in found.get_unique_constraints(table)),
            "indexes": sorted(
                (str(item["name"]), tuple(map(str, item["column_names"])), bool(item["unique"]))
                for item in found.get_indexes(table)
            ),
            "checks": sorted(str(item["sqltext"]) for item in found.get_check_constraints(table)),
            "options": found.get_table_options(table),
        }
        for table in sorted(found.get_table_names())
        if table != without
    }


def _expression(column: dict[str, Any]) -> str | None:
    """On SQLite, SQLAlchemy reads past the end of the expression into the columns that were added after it."""
    computed = column.get("computed")
    return computed and f"{computed['sqltext'].partition(') STORED')[0]} (persisted: {computed['persisted']})"
