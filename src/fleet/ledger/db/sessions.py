"""The settings of a new MariaDB session. The query that verifies them also says what kind of server this is."""

from typing import Any, Final, NamedTuple

import pymysql
from pymysql.constants import ER

from fleet.model.errors import InvariantViolation

LOCK_WAIT_SECONDS: Final = 2
_VARIABLES: Final = "@@tx_isolation, @@time_zone, @@innodb_lock_wait_timeout, @@global.read_only, @@log_bin"
_GALERA: Final = "@@global.wsrep_on AND @@wsrep_provider <> 'none', @@wsrep_cluster_address <> ''"


class ServerKind(NamedTuple):
    read_only: int | str
    is_galera: bool
    names_cluster: bool  # also true of a member that was started without Galera, as for a repair
    has_binary_log: bool


def set_up(connection: Any) -> ServerKind:
    wanted = {"tx_isolation": "READ-COMMITTED", "time_zone": "+00:00", "innodb_lock_wait_timeout": LOCK_WAIT_SECONDS}
    with connection.cursor() as cursor:
        cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
        cursor.execute(
            f"SET SESSION time_zone = '+00:00', innodb_lock_wait_timeout = {LOCK_WAIT_SECONDS}, "
            "sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION,ERROR_FOR_DIVISION_BY_ZERO'"
        )
        try:
            cursor.execute(f"SELECT {_VARIABLES}, {_GALERA}")
        except pymysql.OperationalError as error:
            if error.args[0] != ER.UNKNOWN_SYSTEM_VARIABLE:
                raise
            cursor.execute(f"SELECT {_VARIABLES}, FALSE, FALSE")  # a server that was built without Galera
        *settings, read_only, has_binary_log, is_galera, names_cluster = cursor.fetchone()
    found = dict(zip(wanted, settings, strict=True))
    if found != wanted:
        raise InvariantViolation(f"the database session has {found}, but the guard needs {wanted}")
    return ServerKind(
        read_only=read_only,
        is_galera=bool(is_galera),
        names_cluster=bool(names_cluster),
        has_binary_log=has_binary_log not in {0, "OFF"},
    )
