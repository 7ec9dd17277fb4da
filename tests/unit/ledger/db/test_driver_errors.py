"""Driver errors are logged verbatim and shown to users in readable form."""

from __future__ import annotations

import re

import pymysql
import pytest
import redis
from sqlalchemy.exc import DBAPIError
from sqlalchemy.exc import TimeoutError as PoolTimeout

from fleet.cli import app
from fleet.cli.outcome import REFUSED, UNREACHABLE
from fleet.ledger.db.driver_errors import in_words, unavailable
from fleet.model.errors import Unavailable
from fleet.queue.connection import unavailable as queue_unavailable


def of_driver(error: Exception) -> DBAPIError:
    return DBAPIError("SELECT 1", None, error)


def connect_error(host: str, why: Exception) -> DBAPIError:
    return of_driver(pymysql.err.OperationalError(2003, f"Can't connect to MySQL server on {host!r} ({why})"))


REFUSED_CONNECTION = connect_error("10.0.0.7", ConnectionRefusedError(111, "Connection refused"))
DRIVER_ERRORS = [
    (REFUSED_CONNECTION, "10.0.0.7 cannot be reached: connection refused"),
    (connect_error("db", OSError(-2, "Name or service not known")), "db cannot be reached: name or service not known"),
    (connect_error("db", TimeoutError("timed out")), "db cannot be reached: timed out"),
    (
        of_driver(pymysql.err.OperationalError(1045, "Access denied for user 'sf'@'db' (using password: YES)")),
        "Access denied for user 'sf'@'db' (using password: YES)",
    ),
    (
        of_driver(
            pymysql.err.OperationalError(2006, f"MySQL server has gone away ({BrokenPipeError(32, 'Broken pipe')!r})")
        ),
        "MySQL server has gone away (Broken pipe)",
    ),
    (of_driver(pymysql.err.InterfaceError(0, "")), "the connection was closed"),
    (PoolTimeout("QueuePool limit of size 8 reached"), "all connections of this process are in use"),
    (None, "no answer"),
]


@pytest.mark.parametrize(("error", "words"), DRIVER_ERRORS)
def test_message_omits_driver_error_number_and_type(error: Exception | None, words: str) -> None:
    assert in_words(error) == words


def test_log_keeps_original_driver_error() -> None:
    away = unavailable(REFUSED_CONNECTION)

    assert "(2003, " in away.detail
    assert "[Errno 111]" in away.detail
    assert away.operator_message == (
        "the ledger's database did not answer (10.0.0.7 cannot be reached: connection refused); "
        "nothing was decided, try again"
    )
    assert "10.0.0.7" not in away.public_message


def test_redis_error_gets_readable_message() -> None:
    away = queue_unavailable(redis.ConnectionError("Error 111 connecting to 10.0.0.8:6379. Connection refused."))

    assert "Error 111" in away.detail
    assert "(10.0.0.8:6379 cannot be reached: connection refused)" in away.operator_message
    assert "10.0.0.8" not in away.public_message


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (unavailable(REFUSED_CONNECTION), UNREACHABLE),
        (of_driver(pymysql.err.ProgrammingError(1146, "Table 'fleet.nodes' doesn't exist")), REFUSED),
    ],
)
@pytest.mark.parametrize("as_json", [False, True])
def test_cli_prints_readable_message(
    error: Unavailable | DBAPIError, code: int, as_json: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    assert app.report_error(error, as_json=as_json) == code

    printed = "".join(capsys.readouterr())
    assert not re.search(r"Errno|\(\d{4}, ", printed)
