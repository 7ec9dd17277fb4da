"""Rows for a ledger of an earlier format."""

import json
from typing import Any

from sqlalchemy import JSON, MetaData, String, Table

from fleet.ledger.db.database import Database
from tests.support.ledger.fleet_setup import execute


def insert(db: Database, table: str, **values: Any) -> None:
    """Insert a row in the table's present form. Required columns without a value get an empty one."""
    for column in Table(table, MetaData(), autoload_with=db.migration_engine).columns:
        if not column.nullable and column.server_default is None and column.name not in values:
            is_document = isinstance(column.type, JSON) or str(column.type).startswith("LONGTEXT")
            values[column.name] = {} if is_document else "" if isinstance(column.type, String) else 0
    stored = {name: json.dumps(value) if isinstance(value, dict | list) else value for name, value in values.items()}
    execute(db, f"INSERT INTO {table} ({', '.join(stored)}) VALUES (:{', :'.join(stored)})", **stored)
