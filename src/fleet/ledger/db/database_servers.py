"""Connections to the MariaDB servers of `DATABASE_URL`.

The list is a failover order. A process uses the first server that accepts writes, and stays there until it is lost.
Writing to two servers at once is not supported, so every change of server is logged.
"""

import re
import select
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Any

import pymysql
from pymysql.constants import CLIENT
from sqlalchemy import URL, Connection, make_url
from sqlalchemy.exc import DBAPIError, DisconnectionError, InvalidatePoolError

from fleet.ledger.db.driver_errors import NOT_WRITABLE, READ_ONLY, error_number
from fleet.telemetry import get_logger

CONNECT_TIMEOUT_SECONDS = 2
ANSWER_TIMEOUT_SECONDS = 5
PING_AFTER_IDLE_SECONDS = 45
PORT = 3306
WRITABLE = {0, "OFF"}  # values of read_only: a number before MariaDB 12, a word since
_log = get_logger(__name__)


def urls_of(text: str) -> list[URL]:
    match = re.fullmatch(r"(?s)(?P<before>mysql[^:]*://(?:[^@]*@)?)(?P<addresses>[^/?#]*)(?P<after>.*)", text)
    if match is None:
        return [make_url(text)]
    urls = [make_url(f"{match['before']}{address}{match['after']}") for address in match["addresses"].split(",")]
    return [url if "charset" in url.query else url.update_query_dict({"charset": "utf8mb4"}) for url in urls]


def address_of(url: URL) -> str:
    return f"{url.host}:{url.port or PORT}"


def driver_options(url: URL) -> dict[str, Any]:
    is_local = url.host in {None, "127.0.0.1", "::1"} or "unix_socket" in url.query
    wants_tls = any(name.startswith("ssl") and name != "ssl_disabled" for name in url.query)
    return {
        "connect_timeout": CONNECT_TIMEOUT_SECONDS,
        "read_timeout": ANSWER_TIMEOUT_SECONDS,
        "write_timeout": ANSWER_TIMEOUT_SECONDS,
        # FOUND_ROWS makes the row count mean "matched", not "changed". This value replaces SQLAlchemy's flags.
        "client_flag": CLIENT.MULTI_STATEMENTS | CLIENT.FOUND_ROWS,
        # Otherwise PyMySQL spends 18 ms on a TLS context for each connection, even if it does not use it.
        "ssl_disabled": is_local and not wants_tls,
    }


class Servers:
    """The server that this process uses. `connect` and `check` are listeners for SQLAlchemy's events."""

    def __init__(self, text: str) -> None:
        self.urls = urls_of(text)
        self._current = 0
        self._lost_at = float("-inf")
        self._lock = threading.Lock()

    def connect(
        self, dialect: Any, record: Any, arguments: Sequence[Any], options: Mapping[str, Any], **overrides: Any
    ) -> Any:
        """Connect to the current server, or to the next one that accepts writes."""
        if len(self.urls) == 1:
            return dialect.connect(*arguments, **{**options, **driver_options(self.urls[0]), **overrides})
        start = self._current
        error = None
        for index in [*range(start, len(self.urls)), *range(start)]:
            url = self.urls[index]
            address = {"host": url.host, "port": url.port or PORT}
            try:
                connection = dialect.connect(*arguments, **{**options, **driver_options(url), **address, **overrides})
                with connection.cursor() as cursor:
                    cursor.execute("SELECT @@global.read_only")
                    (read_only,) = cursor.fetchone()
            except pymysql.OperationalError as refused:
                error = refused
                continue
            if read_only in WRITABLE:
                self._switch(index, str(error))
                record.info["server"] = index
                return connection
            connection.close()
            error = pymysql.OperationalError(READ_ONLY, "the server is read-only")
        assert error is not None
        raise error

    def check(self, connection: Any, record: Any, _proxy: Any) -> None:
        """Make the pool replace a connection that leads to a former server, or that died while it was idle."""
        now = time.monotonic()
        used_at = record.info.get("used_at")
        record.info["used_at"] = now
        if used_at is None:
            return  # a new connection; after two rejections the pool raises an error that looks like a bug
        if record.info.get("server", 0) != self._current:
            raise DisconnectionError("connected to a server that is no longer used")
        if used_at < self._lost_at:
            raise DisconnectionError("another connection was lost since its last use")
        if not connection.open:
            raise DisconnectionError("the driver closed the connection")
        # An idle socket is readable only if the server has closed it. A firewall drops it silently, after a long time.
        poller = select.poll()
        poller.register(connection._sock, select.POLLIN)  # noqa: SLF001  # PyMySQL has no accessor
        if poller.poll(0):
            raise DisconnectionError("the server closed the connection")
        if now - used_at > PING_AFTER_IDLE_SECONDS:
            try:
                connection.ping(reconnect=False)
            except pymysql.Error as error:
                raise InvalidatePoolError("an idle connection did not answer") from error

    def replace_connections(self) -> None:
        """After one connection is lost, the others may be dead too, and each would cost its user a timeout."""
        self._lost_at = time.monotonic()

    def fail_over(self, error: DBAPIError, conn: Connection) -> None:
        """Move to the next server if this one refuses writes. Of several threads, only the first moves."""
        current = self._current
        if error_number(error) in NOT_WRITABLE and not conn.invalidated and conn.info.get("server") == current:
            self._switch((current + 1) % len(self.urls), str(error.orig))

    def _switch(self, index: int, reason: str) -> None:
        with self._lock:
            previous = self._current
            self._current = index
        if index != previous:
            new, old = (address_of(url) for url in (self.urls[index], self.urls[previous]))
            _log.warning("database.server_changed", server=new, former=old, reason=reason, first_of_the_list=index == 0)
