"""Connections: their reuse, their end, and their time limits."""

import socket
from contextlib import closing

import pytest

from fleet.client.transport import Host, NoAnswer
from tests.servers import wait_until
from tests.support.api.scripted_api import DROPPED

SECONDS = 60


@pytest.fixture
def host(api):
    with closing(Host(f"{api.url}/prefix/", None, connect_seconds=SECONDS / 2)) as host:
        yield host


def post(host, *, repeatable=False, body=b"", seconds=SECONDS):
    return host.request("POST", "/x", body, {"Content-Length": "0"}, answer_seconds=seconds, repeatable=repeatable)


def test_connection_is_kept_until_close(host, api):
    post(host)
    post(host)
    host.close()
    post(host)

    first, second, third = api.seen
    assert first.peer_port == second.peer_port != third.peer_port
    assert first.path == "/prefix/x"


def test_connection_that_the_host_closed_while_idle_is_replaced_for_any_request(host, api, monkeypatch):
    accepted = []
    monkeypatch.setattr(api, "verify_request", lambda connection, _address: accepted.append(connection) or True)
    post(host)
    accepted[0].shutdown(socket.SHUT_RDWR)
    idle = host._pool.pool.queue[-1]
    wait_until(lambda: not idle.is_connected, seconds=SECONDS, what="the end of the connection arrives")

    assert post(host).status == 200


def test_connection_that_ends_during_a_request_is_replaced_only_for_a_repeatable_one(host, api):
    post(host)
    api.answers = [DROPPED]
    assert post(host, repeatable=True).status == 200

    api.answers = [DROPPED]
    with pytest.raises(NoAnswer) as raised:
        post(host)
    assert raised.value.was_sent
    assert len(api.seen) == 4


@pytest.mark.parametrize(
    ("url", "port"), [("http://[::1]", 80), ("https://[::1]", 443), ("https://[::1]:13000", 13000)]
)
def test_ipv6_address_needs_no_port(url, port, monkeypatch):
    dialled = []

    def refuse(address, *_arguments, **_options):
        dialled.append(address)
        raise ConnectionRefusedError

    monkeypatch.setattr("urllib3.util.connection.create_connection", refuse)

    with pytest.raises(NoAnswer):
        post(Host(url, None, connect_seconds=SECONDS))

    assert dialled == [("::1", port)]


def test_upload_has_the_time_limit_of_the_answer(host, monkeypatch):
    limits = []
    send = socket.socket.sendall

    def recording_send(connection, data):
        if data == b"piece":
            limits.append(connection.gettimeout())
        else:
            send(connection, data)

    monkeypatch.setattr(socket.socket, "sendall", recording_send)
    post(host, body=[b"piece"])
    post(host, body=[b"piece"], seconds=2 * SECONDS)

    assert limits == [SECONDS, 2 * SECONDS]


@pytest.mark.parametrize(("scheme", "was_sent"), [("http", True), ("https", False)])
def test_frozen_host_times_out(scheme, was_sent):
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        host = Host(f"{scheme}://127.0.0.1:{frozen.getsockname()[1]}", None, connect_seconds=SECONDS)
        with pytest.raises(NoAnswer, match="timed out") as raised:
            post(host, seconds=0.05)

    assert isinstance(raised.value.cause, TimeoutError)
    assert raised.value.was_sent is was_sent
