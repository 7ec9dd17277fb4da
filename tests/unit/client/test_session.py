"""Retry behaviour of the replay client."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, ClassVar

import pytest

from fleet.cli.api_client import BUSY_RETRIES_MAX, ApiClient, Session, Unexpected, Unreachable

BUSY = (503, {"code": "placement_busy"}, {"Retry-After": "1"})
OVERLOADED = (503, {"code": "overloaded"}, {"Retry-After": "2"})
DROPPED = None


class Script(BaseHTTPRequestHandler):
    """Answers from a list; `None` closes the connection without an answer. `/auth` gives tokens t1, t2, …"""

    protocol_version = "HTTP/1.1"
    answers: ClassVar[list[Any]] = []
    seen: ClassVar[list[tuple[str, str, str]]] = []
    tokens: ClassVar[list[str]] = []
    refused_logins: ClassVar[list[Any]] = []

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/auth" and self.refused_logins:
            self.answer(*self.refused_logins.pop())
            return
        if self.path == "/auth":
            self.tokens.append(f"t{len(self.tokens) + 1}")
            self.answer(200, {"token": self.tokens[-1], "expires_in": 60}, {})
            return
        self.seen.append((self.command, self.path, self.headers.get("Authorization", "")))
        scripted = self.answers.pop(0) if self.answers else (200, {"items": [], "next_cursor": None}, {})
        if scripted is DROPPED:
            self.close_connection = True
            return
        self.answer(*scripted)

    do_POST = do_PUT = do_DELETE = do_GET  # noqa: N815 - the base class's names

    def answer(self, status: int, body: Any, headers: dict[str, str]) -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(content))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class's name
        """Suppress request logging."""


@pytest.fixture
def slept() -> list[float]:
    return []


@pytest.fixture
def caller(slept: list[float]) -> Iterator[ApiClient]:
    Script.answers, Script.seen, Script.tokens = [], [], []
    with ThreadingHTTPServer(("127.0.0.1", 0), Script) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        session = Session(f"http://127.0.0.1:{server.server_port}", "key", sleep=slept.append)
        with closing(session.caller()) as made:
            yield made
        server.shutdown()


def test_busy_response_is_retried_after_given_delay(caller: ApiClient, slept: list[float]) -> None:
    Script.answers = [BUSY, BUSY, (201, {"uuid": "u"}, {})]

    answer = caller.call("POST", "/instances", {}, key="k")

    assert (answer.status, answer.repeats) == (201, 2)
    assert slept == [1.0, 1.0]


def test_login_and_download_are_retried_under_overload(caller: ApiClient, slept: list[float]) -> None:
    Script.refused_logins = [OVERLOADED]
    Script.answers = [OVERLOADED, (200, "file", {})]
    received = bytearray()

    assert caller.download("/file", received.extend).ok
    assert (received, slept) == (b'"file"', [2.0, 2.0])


def test_busy_retries_are_bounded(caller: ApiClient) -> None:
    Script.answers = [BUSY] * (BUSY_RETRIES_MAX + 5)

    answer = caller.call("POST", "/instances", {}, key="k")

    assert (answer.status, answer.repeats) == (503, BUSY_RETRIES_MAX)
    assert len(Script.seen) == BUSY_RETRIES_MAX + 1


@pytest.mark.parametrize(("status", "body"), [(429, {"code": "rate_limited"}), (503, "a proxy's error page")])
@pytest.mark.parametrize(
    ("header", "waits"), [("45", [45]), ("3600", []), ("Thu, 01 Jan 2015 00:00:00 GMT", [0]), ("soon", [1])]
)
def test_retry_never_comes_before_retry_after(caller, slept, status, body, header, waits):
    Script.answers = [(status, body, {"Retry-After": header})]

    assert caller.call("GET", "/nodes").status == (200 if waits else status)
    assert (slept, len(Script.seen)) == (waits, 1 + len(waits))


def test_refusal_is_not_retried(caller: ApiClient) -> None:
    Script.answers = [(507, {"code": "out_of_capacity", "transient": True}, {"Retry-After": "15"})]

    answer = caller.call("POST", "/instances", {}, key="k")

    assert (answer.status, answer.repeats, len(Script.seen)) == (507, 0, 1)


@pytest.mark.parametrize("refusal", [(401, {"code": "unauthenticated"}, {}), (429, {"budget": "tokens"}, {})])
def test_expired_token_is_renewed_once(caller: ApiClient, refusal: Any) -> None:
    Script.answers = [refusal, (200, {"items": [], "next_cursor": None}, {})]

    assert caller.get("/nodes") == {"items": [], "next_cursor": None}
    assert [authorization for _method, _path, authorization in Script.seen] == ["Bearer t1", "Bearer t2"]


def test_lost_response_is_retried_when_safe(caller: ApiClient) -> None:
    caller.get("/nodes")
    Script.answers = [DROPPED, (201, {"uuid": "u"}, {})]

    answer = caller.call("POST", "/instances", {}, key="k")

    assert answer.status == 201


def test_lost_response_to_create_without_key_is_reported(caller: ApiClient) -> None:
    Script.answers = [DROPPED, (201, {"uuid": "u"}, {})]
    # A fresh connection: what was sent on it may have arrived.
    caller._session.token(caller)
    caller.close()

    with pytest.raises(Unreachable, match=r"POST .*/instances"):
        caller.call("POST", "/instances", {})


def test_pages_are_followed_to_end(caller: ApiClient) -> None:
    Script.answers = [
        (200, {"items": [1, 2], "next_cursor": "2"}, {}),
        (200, {"items": [3], "next_cursor": None}, {}),
    ]

    assert caller.get_all("/nodes?state=x", limit=2) == [1, 2, 3]
    assert [path for _method, path, _token in Script.seen] == [
        "/nodes?state=x&limit=2",
        "/nodes?state=x&limit=2&cursor=2",
    ]


def test_failed_required_call_reports_response(caller: ApiClient) -> None:
    Script.answers = [(404, {"code": "not_found", "detail": "no such node"}, {})]

    with pytest.raises(Unexpected, match="404 not_found: no such node"):
        caller.get("/nodes/n1")


def test_missing_server_is_unreachable() -> None:
    session = Session("http://127.0.0.1:9", "key", sleep=lambda _seconds: None)

    with closing(session.caller()) as caller, pytest.raises(Unreachable, match=r"127\.0\.0\.1:9"):
        caller.get("/nodes")


@pytest.mark.parametrize("url", ["127.0.0.1:13000", "ftp://host", "http://"])
def test_invalid_address_is_refused(url: str) -> None:
    with pytest.raises(Unexpected, match="is not a http"):
        Session(url, "key").caller()
