"""An API host that gives prepared answers, for the client's behaviour when things go wrong."""

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

from fleet.release import RELEASE

DROPPED = None
EMPTY_LIST = (200, {"items": [], "next_cursor": None}, {})


@dataclass(frozen=True)
class Seen:
    method: str
    path: str
    headers: dict[str, str]
    body: bytes
    peer_port: int


class ScriptedApi(ThreadingHTTPServer):
    """An answer is `(status, body, headers)`, or `DROPPED` to close the connection after reading the request.

    `/auth` uses up `logins`, and then gives the tokens token-1, token-2 and so on.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.answers: list[Any] = []
        self.logins: list[Any] = []
        self.tokens: list[str] = []
        self.seen: list[Seen] = []


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: ScriptedApi

    def do_GET(self) -> None:
        api = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path != "/auth":
            api.seen.append(Seen(self.command, self.path, dict(self.headers), body, self.client_address[1]))
            self._answer(api.answers.pop(0) if api.answers else EMPTY_LIST)
        elif api.logins:
            self._answer(api.logins.pop(0))
        else:
            api.tokens.append(f"token-{len(api.tokens) + 1}")
            self._answer((200, {"token": api.tokens[-1], "expires_in": 60, "release": RELEASE}, {}))

    do_POST = do_PUT = do_DELETE = do_GET  # noqa: N815 - the base class's names

    def _answer(self, answer: Any) -> None:
        if answer is DROPPED:
            self.close_connection = True
            return
        status, body, headers = answer
        content = json.dumps(body).encode()
        self.send_response(status)
        for name, value in {"Content-Length": str(len(content)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_arguments: Any) -> None:
        pass


@contextmanager
def scripted_api() -> Iterator[ScriptedApi]:
    with ScriptedApi() as api:
        Thread(target=api.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield api
        finally:
            api.shutdown()


@contextmanager
def dead_host() -> Iterator[str]:
    """Yield the URL of a port that refuses connections, and that no other test can take."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{holder.getsockname()[1]}"
