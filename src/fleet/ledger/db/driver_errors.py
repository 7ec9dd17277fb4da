"""Errors of the database drivers: what they mean for a transaction, and how they are shown."""

import re
import sqlite3
from enum import Enum

from sqlalchemy.exc import DBAPIError, IntegrityError, OperationalError
from sqlalchemy.exc import TimeoutError as PoolTimeout

from fleet.model.errors import DatabaseUnavailable

SHOWN_MAX = 200
LOCK_WAIT_TIMEOUT = 1205
STATEMENT_TIMEOUT = 1969
READ_ONLY = 1290
OUTSIDE_CLUSTER = 1047  # a Galera member that cannot serve
DEPOSED = 1231  # the session's Galera member is no longer the writer; see `writer.REQUIRE_STAMP`
NOT_WRITABLE = {READ_ONLY, OUTSIDE_CLUSTER}
TOO_MANY_CONNECTIONS = {1040, 1203, 1226}
_DISK_FULL = {1021, 1114}  # the second says "the table is full", which InnoDB's tables are only with their disk
# Errors of files and of storage engines. They have the system's error only in their text: no space, or no quota.
_QUOTES_ERRNO = {3, 1004, 1005, 1026, 1030}
_NO_SPACE = re.compile(r"(?:Errcode:|errno:|error) (?:28|122)\b")
DISK_FULL = "the disk of the ledger's database is full"
# Out of memory (1041), unknown database (1049), access denied, client errors.
_CANNOT_SERVE = {*TOO_MANY_CONNECTIONS, 1041, 1049, 1044, 1045, 1129, 1130, 1698, *NOT_WRITABLE, *range(2000, 3000)}
# Duplicate entry, syntax error, and invalid or out-of-range values: the server's message quotes the value.
_QUOTES_VALUE = {1062, 1586, 1064, 1292, 1300, 1366, 1367, 1411, 1690, 1916, 1917, 1918}


class Trouble(Enum):
    BUSY = "the statement timed out"
    RETRY = "the transaction can run again"
    LOST = "the reply was lost, so the outcome is unknown"
    DUPLICATE = "a key exists already"
    UNAVAILABLE = "the database cannot be used"
    BUG = "anything else"


_BY_NUMBER = {
    1062: Trouble.DUPLICATE,
    STATEMENT_TIMEOUT: Trouble.BUSY,
    # Deadlock, lock wait, record changed since it was read (snapshot isolation).
    **dict.fromkeys((1213, LOCK_WAIT_TIMEOUT, 1020), Trouble.RETRY),
    DEPOSED: Trouble.RETRY,
    # Closed socket, gone away, lost during query, out of sync, system error, shutting down, killed.
    **dict.fromkeys((0, 2006, 2013, 2014, 2055, 1053, 1927), Trouble.LOST),
    1180: Trouble.LOST,  # a Galera member was cut off during COMMIT, and the others may have the transaction
}


def error_number(error: DBAPIError) -> int | None:
    args = getattr(error.orig, "args", ())
    return args[0] if args and isinstance(args[0], int) else None


class WouldWaitForRoom(DatabaseUnavailable):
    """The transaction was not begun, because its commit would hang (`binary_log.py`)."""


def is_disk_full(error: BaseException | None) -> bool:
    if isinstance(error, WouldWaitForRoom):
        return True
    if not isinstance(error, DBAPIError):
        return False
    if isinstance(error.orig, sqlite3.Error):
        return getattr(error.orig, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
    number = error_number(error)
    return number in _DISK_FULL or (number in _QUOTES_ERRNO and _NO_SPACE.search(str(error.orig)) is not None)


def classify(error: BaseException | None) -> Trouble:
    if not isinstance(error, DBAPIError):
        return Trouble.UNAVAILABLE if isinstance(error, PoolTimeout) else Trouble.BUG
    if is_disk_full(error):
        return Trouble.UNAVAILABLE
    if isinstance(error.orig, sqlite3.Error):
        text = str(error.orig)
        if isinstance(error, IntegrityError) and "UNIQUE" in text:
            return Trouble.DUPLICATE
        cannot_serve = "locked" in text or "busy" in text
    elif (number := error_number(error)) in _BY_NUMBER:
        return _BY_NUMBER[number]
    elif error.connection_invalidated:
        return Trouble.LOST
    else:
        cannot_serve = number in _CANNOT_SERVE
    return Trouble.UNAVAILABLE if cannot_serve and isinstance(error, OperationalError) else Trouble.BUG


def is_contended(error: DatabaseUnavailable) -> bool:
    """Whether the database is up, but other transactions blocked every attempt."""
    return classify(error.__cause__) is Trouble.RETRY


def redact(error: DBAPIError) -> None:
    """Remove bound values from the server's message, so that they reach no log."""
    if error.orig is not None and error_number(error) in _QUOTES_VALUE:
        message = re.sub(r"(?s)'.*'(?= for (?:key|column) )|'.*", "(hidden)", error.orig.args[-1], count=1)
        error.orig.args = (error_number(error), message)
        error.args = (str(error.orig),)


def in_words(error: Exception | None) -> str:
    """Describe a failure for operators, without error numbers and Python types."""
    if error is None:
        return "no answer"
    if isinstance(error, PoolTimeout):
        return "all connections of this process are in use"
    if isinstance(error, DBAPIError) and error_number(error) == DEPOSED:
        return "another member of the Galera cluster has become the writer"
    reason = getattr(error, "orig", None) or error
    message = reason.args[1] if len(reason.args) > 1 and isinstance(reason.args[1], str) else str(reason)
    line = re.sub(r"\[Errno -?\d+\] ", "", message.partition("\n")[0])
    line = re.sub(r"\b\w*(?:Error|Exception|timeout)\((?:-?\d+, )?'([^']*)'\)", r"\1", line)[:SHOWN_MAX]
    if match := re.fullmatch(r"Can't connect to MySQL server on '(?P<address>[^']*)' \((?P<why>.*)\)", line):
        return f"{match['address']} cannot be reached: {match['why'][:1].lower()}{match['why'][1:]}"
    return line or "the connection was closed"


def unavailable(error: Exception | None, *, in_doubt: bool = False) -> DatabaseUnavailable:
    """Build the error for callers. `in_doubt`: a COMMIT may have succeeded."""
    why = str(getattr(error, "orig", None) or error).splitlines()[0][:SHOWN_MAX] if error else "no answer"
    outcome = "nothing was decided, try again"
    if in_doubt:
        outcome = "whether the change was made is not known, ask again with the same Idempotency-Key"
    problem = DISK_FULL if is_disk_full(error) else "the ledger's database did not answer"
    readable = f"{problem} ({in_words(error)}); {outcome}"
    return DatabaseUnavailable(
        f"{problem} ({why}); {outcome}", public_message=f"{problem}; {outcome}", operator_message=readable
    )
