"""Connections to the MariaDB servers of `DATABASE_URL`.

The list is a failover order. A process uses the first server that accepts writes, and stays there until it is lost.
Writing to two servers at once is not supported, so every change of server is logged. Of the members of a Galera
cluster, only the writer counts as accepting writes (`writer.py`).
"""

import re
import select
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import Any

import pymysql
from pymysql.constants import CLIENT, ER
from sqlalchemy import URL, Connection, make_url
from sqlalchemy.exc import DBAPIError, DisconnectionError, InvalidatePoolError

from fleet.ledger.db import binary_log, sessions, writer
from fleet.ledger.db.driver_errors import (
    DEPOSED,
    LOCK_WAIT_TIMEOUT,
    NOT_WRITABLE,
    OUTSIDE_CLUSTER,
    READ_ONLY,
    Trouble,
    WouldWaitForRoom,
    classify,
    error_number,
    is_disk_full,
)
from fleet.telemetry import get_logger

CONNECT_TIMEOUT_SECONDS = 2
ANSWER_TIMEOUT_SECONDS = 5
PING_AFTER_IDLE_SECONDS = 45
CONFIRM_TERM_SECONDS = 1.0
ROUNDS_MAX = 3  # through the list: one finds no writer, one takes over, and one follows a process that was faster
FULL_SECONDS = 15  # a disk counts as full for this long: writes that fit into their files still succeed
SHUNNED_SECONDS = 600  # for this long, such a member is no cure for the full disk of another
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


def _attach(connection: Any, depose: writer.Term | None) -> writer.Term:
    """Report each failure as an unusable server. It is neither a bug nor a conflict of the caller's transaction."""
    try:
        return writer.attach(connection, depose)
    except pymysql.Error as error:
        problem = f"Galera's writer cannot be determined: {error.args[-1]}"
        if error.args[0] == ER.TABLEACCESS_DENIED_ERROR:
            problem = "run `fleet ctl migrate-db`, and grant this account SELECT, INSERT and UPDATE on writer_slots"
        raise pymysql.OperationalError(OUTSIDE_CLUSTER, problem) from error


class Servers:
    """The server that this process uses. `connect` and `check` are listeners for SQLAlchemy's events."""

    def __init__(self, text: str) -> None:
        self.urls = urls_of(text)
        self._current = 0
        self._lost_at = float("-inf")
        self._term: writer.Term | None = None  # that of the newest connection
        self._term_confirmed_at = float("-inf")
        self._full_at: dict[int, float] = {}  # by server: when a statement last failed for its disk
        self._has_binary_log = False
        self._may_lack_room = False
        self._term_to_end: writer.Term | None = None  # of a writer whose disk is full
        self._stamps_seen = (-1, 0.0)  # the writer's count, and since when
        self._lock = threading.Lock()

    @property
    def is_full(self) -> bool:
        return self._was_full(self._current, FULL_SECONDS)

    def refuse_hanging_commit(self, conn: Connection) -> None:
        """Raise `WouldWaitForRoom`. It asks from a sign of a hanging commit until the server has room."""
        if not self._has_binary_log or not self._may_lack_room:
            return
        if binary_log.lacks_room(conn):
            reason = "its binary log has no room"
            self._note_full(conn, reason)
            raise WouldWaitForRoom(reason)
        self._may_lack_room = False

    def _was_full(self, index: int, seconds: float) -> bool:
        return time.monotonic() - self._full_at.get(index, float("-inf")) < seconds

    def connect(
        self, dialect: Any, record: Any, arguments: Sequence[Any], options: Mapping[str, Any], **overrides: Any
    ) -> Any:
        """Connect to the current server, or to the next one that accepts writes."""
        start = self._current
        order = [*range(start, len(self.urls)), *range(start)]
        failures: dict[int, pymysql.Error] = {}
        term_to_end = self._term_to_end
        depose = term_to_end
        reason = ""
        for _ in range(ROUNDS_MAX):
            named_writers = []
            for index in (index for index in order if index not in failures):
                url = self.urls[index]
                address = {"host": url.host, "port": url.port or PORT} if len(self.urls) > 1 else {}
                own_options = {**options, **driver_options(url), **address, **overrides}
                try:
                    connection = dialect.connect(*arguments, **own_options)
                    term = self._accept(connection, depose)
                except writer.WriterElsewhere as elsewhere:
                    named_writers.append(self._with_seen_silence(elsewhere.writer))
                    reason = str(elsewhere)
                except pymysql.OperationalError as refused:
                    failures[index] = refused
                    reason = str(refused)
                else:
                    self._switch(index, reason)
                    self._term = term
                    if self._term_to_end == term_to_end:
                        self._term_to_end = None
                    record.info["server"] = index
                    if term is not None:
                        record.info[writer.TERM] = term
                    return connection
            if not named_writers or not writer.may_depose(named_writers[-1], failures.values()):
                raise list(failures.values())[-1]
            # A term that began during this round may be at an address that was tried before it.
            depose = named_writers[0].term
        raise pymysql.OperationalError(OUTSIDE_CLUSTER, "the writer of the Galera cluster keeps changing")

    def _with_seen_silence(self, named: writer.Writer) -> writer.Writer:
        """A stamp in the future hides the writer's silence, which then counts from this process's first sight of it."""
        now = time.monotonic()
        stamps, seen_at = self._stamps_seen
        if stamps != named.stamps:
            self._stamps_seen = (named.stamps, now)
            return named
        return replace(named, is_silent=named.is_silent or now - seen_at > writer.SILENT_SECONDS)

    def _accept(self, connection: Any, depose: writer.Term | None) -> writer.Term | None:
        """Set up the session, and return its term on Galera. If the server is not the one to use, close and raise."""
        with ExitStack() as on_error:
            on_error.callback(connection.close)
            server = sessions.set_up(connection)
            has_choice = len(self.urls) > 1
            if server.read_only not in WRITABLE and (has_choice or server.is_galera):
                raise pymysql.OperationalError(READ_ONLY, "the server is read-only")
            if has_choice and server.names_cluster and not server.is_galera:
                raise pymysql.OperationalError(OUTSIDE_CLUSTER, "the server runs without its Galera cluster")
            term = _attach(connection, depose) if server.is_galera else None
            on_error.pop_all()
        self._has_binary_log = server.has_binary_log
        return term

    def check(self, connection: Any, record: Any, _proxy: Any) -> None:
        """Make the pool replace a connection that leads to a former server, or that died while it was idle."""
        now = time.monotonic()
        used_at = record.info.get("used_at")
        record.info["used_at"] = now
        if used_at is None:
            return  # a new connection; after two rejections the pool raises an error that looks like a bug
        if record.info.get("server", 0) != self._current or record.info.get(writer.TERM) != self._term:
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
        if connection.get_autocommit():
            self._confirm_term(connection, now)

    def _confirm_term(self, connection: Any, now: float) -> None:
        """Reads have no stamp, so a process that only reads would stay on a former writer, or on an expelled one."""
        if self._term is None or now - self._term_confirmed_at < CONFIRM_TERM_SECONDS:
            return
        with suppress(pymysql.Error):
            if writer.read(connection).term == self._term:
                self._term_confirmed_at = now
                return
        self._replace_connections()
        raise DisconnectionError("the server is no longer the writer")

    def _replace_connections(self) -> None:
        """After one connection is lost, the others may be dead too, and each would cost its user a timeout."""
        self._lost_at = time.monotonic()

    def fail_over(self, error: DBAPIError, conn: Connection) -> None:
        """Leave a server that is lost or refuses writes. Of several threads, only the first moves to the next one."""
        if classify(error) is Trouble.LOST or error_number(error) in {DEPOSED, OUTSIDE_CLUSTER}:
            self._replace_connections()
        # A commit that waits for room gives no reply, and keeps its rows locked.
        if classify(error) is Trouble.LOST or error_number(error) == LOCK_WAIT_TIMEOUT or is_disk_full(error):
            self._may_lack_room = True
        current = self._current
        if error_number(error) in NOT_WRITABLE and not conn.invalidated and conn.info.get("server") == current:
            self._switch((current + 1) % len(self.urls), str(error.orig))
        if is_disk_full(error) and not conn.invalidated:
            self._note_full(conn, str(error.orig))

    def _note_full(self, conn: Connection, reason: str) -> None:
        """Have the next connection make another Galera member the writer. Without Galera, only an operator can."""
        index = conn.info.get("server", 0)
        term = conn.info.get(writer.TERM)
        self._full_at[index] = time.monotonic()
        others = [other for other in range(len(self.urls)) if not self._was_full(other, SHUNNED_SECONDS)]
        if term is not None and index == self._current and others:
            self._term_to_end = term
            self._switch(others[0], reason)

    def _switch(self, index: int, reason: str) -> None:
        with self._lock:
            previous = self._current
            self._current = index
        if index != previous:
            new, old = (address_of(url) for url in (self.urls[index], self.urls[previous]))
            _log.warning("database.server_changed", server=new, former=old, reason=reason, first_of_the_list=index == 0)
