"""Header size and request deadline. The transport is a mock, and the test advances the seconds."""

import json
from unittest.mock import Mock

import pytest
import uvicorn
from uvicorn.server import ServerState

from fleet.api.protocol import HEADER_BYTES_MAX, UPLOAD, BoundedProtocol

GET = b"GET / HTTP/1.1\r\n"


def put(length: int) -> bytes:
    return b"PUT / HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % length


@pytest.fixture
def connection() -> BoundedProtocol:
    config = uvicorn.Config(Mock(), log_config=None, ws="none")
    protocol = BoundedProtocol(config, ServerState(), {}, Mock())
    protocol._start_asgi_task = Mock()
    transport = Mock(get_extra_info=lambda _name: None)
    transport.is_closing = lambda: transport.close.called
    protocol.connection_made(transport)
    return protocol


def after(connection: BoundedProtocol, seconds: int) -> int | None:
    """Return the status with which the connection was closed."""
    for _ in range(seconds):
        connection.tick()
    if not connection.transport.is_closing():
        return None
    (written,) = connection.transport.write.call_args_list
    return json.loads(written.args[0].partition(b"\r\n\r\n")[2])["status"]


@pytest.mark.parametrize("step", [1000, 2 * HEADER_BYTES_MAX])
@pytest.mark.parametrize("end", [b"", b"\r\n\r\n"])
def test_large_headers_are_refused(connection: BoundedProtocol, step: int, end: bytes) -> None:
    request = GET + b"X: " + b"x" * HEADER_BYTES_MAX + end
    for start in range(0, len(request), step):
        connection.data_received(request[start : start + step])

    assert after(connection, 0) == 431
    connection._start_asgi_task.assert_not_called()


def test_body_and_slow_response_count_against_no_limit(connection: BoundedProtocol) -> None:
    connection.data_received(put(200_000) + b"x" * 100_000)
    assert after(connection, 100) is None  # the server has paused reading
    connection.flow.resume_reading()
    connection.data_received(b"x" * 100_000)
    connection.flow.resume_reading()

    assert after(connection, 100) is None


@pytest.mark.parametrize("start", [GET + b"X: ", put(100)])
def test_trickling_request_ends_after_ten_seconds(connection: BoundedProtocol, start: bytes) -> None:
    connection.data_received(start)
    for _ in range(10):
        connection.data_received(b"x")
        assert after(connection, 1) is None

    assert after(connection, 1) == 408


def test_upload_ends_only_after_minute_of_silence(connection: BoundedProtocol) -> None:
    connection.data_received(put(100))
    connection.scope[UPLOAD] = True
    for _ in range(10):
        connection.data_received(b"x")
        assert after(connection, 60) is None

    assert after(connection, 1) == 408


def test_silent_connection_gets_keep_alive_timeout(connection: BoundedProtocol) -> None:
    assert after(connection, 20) is None
    connection.loop.call_later.assert_called_once_with(connection.timeout_keep_alive, connection.transport.close)
