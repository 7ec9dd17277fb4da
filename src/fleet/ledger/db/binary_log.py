"""A server whose binary log has no room reports no error. Its commits wait, and each keeps a connection."""

import shutil
import socket
from contextlib import suppress
from typing import Final

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger.db.driver_errors import Trouble, classify

FREE_BYTES_MIN: Final = 2**20
_STATE: Final = """
    SELECT @@hostname AS host, @@datadir AS folder, EXISTS (
        SELECT 1 FROM information_schema.processlist WHERE state = 'Waiting for someone to free space') AS is_waiting
"""
# The role sf_mariadb makes this view. The privilege PROCESS would also show the statements of other accounts.
_WAITS_OF_ALL_ACCOUNTS: Final = "SELECT waits FROM mysql.sf_disk_waits"


def lacks_room(conn: Connection) -> bool:
    """Only the first commit shows why it waits, and only to its own account. So a view and a local disk count too."""
    server = conn.exec_driver_sql(_STATE).one()
    if server.is_waiting or _any_account_waits(conn):
        return True
    with suppress(OSError):
        return server.host == socket.gethostname() and shutil.disk_usage(server.folder).free < FREE_BYTES_MIN
    return False


def _any_account_waits(conn: Connection) -> bool:
    try:
        return bool(conn.exec_driver_sql(_WAITS_OF_ALL_ACCOUNTS).scalar())
    except DBAPIError as error:
        if classify(error) is Trouble.LOST:
            raise
        return False  # a missing or broken view must stop no write
