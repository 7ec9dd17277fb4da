"""Schema changes on a MariaDB server that is in use."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pymysql
from pymysql.constants import ER
from sqlalchemy import Connection, event

from fleet.model.errors import DatabaseUnavailable

# All later queries on a table queue behind an ALTER that waits for it. So wait briefly, then let them pass.
LOCK_WAIT_SECONDS = 1
PAUSE_SECONDS = 2.0
TRIES_MAX = 40
# MariaDB commits each DDL statement, so an interrupted revision has left some of its changes.
ALREADY_APPLIED = {ER.TABLE_EXISTS_ERROR, ER.DUP_FIELDNAME, ER.DUP_KEYNAME, ER.CANT_DROP_FIELD_OR_KEY}


@contextmanager
def online_ddl(connection: Connection) -> Iterator[None]:
    """Retry DDL that finds its table locked, and skip DDL that an earlier run has applied."""
    driver: Any = connection.connection.driver_connection
    driver.query(f"SET SESSION lock_wait_timeout = {LOCK_WAIT_SECONDS}")

    def execute(cursor: Any, statement: str, parameters: Any, context: Any) -> bool:
        if cursor.connection is not driver or not context.isddl:
            return False
        for _ in range(TRIES_MAX):
            try:
                cursor.execute(statement, parameters)
            except pymysql.OperationalError as error:
                if error.args[0] in {ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK}:
                    time.sleep(PAUSE_SECONDS)
                    continue
                if error.args[0] not in ALREADY_APPLIED:
                    raise
            return True
        raise DatabaseUnavailable(
            f"another session, such as a backup or an open transaction, blocks `{statement.strip().splitlines()[0]}`; "
            "run the command again when it has ended"
        )

    event.listen(connection.engine, "do_execute", execute)
    try:
        yield
    finally:
        event.remove(connection.engine, "do_execute", execute)
