"""Tables with their rows as SQL statements that any later version of the same server can run."""

from __future__ import annotations

import sqlite3
from typing import Any

from sqlalchemy import create_engine, inspect


def dump(url: str) -> str:
    """Return the statements; for MariaDB, one per line."""
    engine = create_engine(url)
    with engine.connect() as conn:
        driver: Any = conn.connection.driver_connection
        if isinstance(driver, sqlite3.Connection):
            return "\n".join(driver.iterdump()) + "\n"

        def literal(value: Any) -> str:
            return f"X'{value.hex()}'" if isinstance(value, bytes) else str(driver.literal(value))

        lines = []
        for table in inspect(conn).get_table_names():
            lines.append(" ".join(conn.exec_driver_sql(f"SHOW CREATE TABLE `{table}`").one()[1].split()) + ";")
            # The server rejects explicit values for computed columns.
            stored = [column["name"] for column in inspect(conn).get_columns(table) if not column.get("computed")]
            names = ", ".join(f"`{name}`" for name in stored)
            rows = conn.exec_driver_sql(f"SELECT {names} FROM `{table}`")
            lines += [f"INSERT INTO `{table}` ({names}) VALUES ({', '.join(map(literal, row))});" for row in rows]
    engine.dispose()
    return "\n".join(lines) + "\n"


def load(url: str, script: str) -> None:
    """Run the statements on an empty database."""
    engine = create_engine(url)
    with engine.connect() as conn:
        driver: Any = conn.connection.driver_connection
        if isinstance(driver, sqlite3.Connection):
            driver.executescript(script)
        else:
            with driver.cursor() as cursor:
                for statement in script.splitlines():
                    cursor.execute(statement)
            driver.commit()
    engine.dispose()
