"""Header size and request deadline. The transport is a mock, and the test advances the seconds."""

import asyncio
import json
from unittest.mock import Mock

import pytest
import uvicorn
from starlette.responses import Response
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


def written(connection: BoundedProtocol) -> list[bytes]:
    return [call.args[0] for call in connection.transport.write.call_args_list]


@pytest.mark.parametrize(
    ("method", "response", "end"),
    [
        (b"GET", Response(b"body"), b"\r\n\r\nbody"),
        (b"GET", Response(status_code=204), b"\r\n\r\n"),
        (b"HEAD", Response(b"body"), b"\r\n\r\n"),
    ],
)
def test_response_is_one_write(connection: BoundedProtocol, method: bytes, response: Response, end: bytes) -> None:
    connection.data_received(method + b" / HTTP/1.1\r\n\r\n")
    asyncio.run(connection.cycle.run_asgi(response))

    (whole,) = written(connection)
    assert whole.startswith(b"HTTP/1.1 %d " % response.status_code)
    assert whole.endswith(end)


def test_continue_is_sent_before_the_body_arrives(connection: BoundedProtocol) -> None:
    connection.data_received(b"PUT / HTTP/1.1\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\nx")
    asyncio.run(connection.cycle.receive())

    assert written(connection) == [b"HTTP/1.1 100 Continue\r\n\r\n"]


def test_head_is_sent_if_the_application_ends_without_a_body(connection: BoundedProtocol) -> None:
    async def only_head(_scope, _receive, send) -> None:
        await send({"type": "http.response.start", "status": 200})

    connection.data_received(GET + b"\r\n")
    asyncio.run(connection.cycle.run_asgi(only_head))

    assert written(connection)[0].startswith(b"HTTP/1.1 200 ")
    assert connection.transport.is_closing()
