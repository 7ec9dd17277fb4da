"""A mail server and a webhook, which keep what they get. By default, they listen on a free port of loopback."""

import email
import email.policy
import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from tests.servers import HOST, free_port

SECRET = "hunter2hunter2"


class Mailbox:
    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self.mails = []
        self.arrivals = []  # of the mails, by the monotonic clock
        self.password = SECRET

    def url(self, password: str = SECRET) -> str:
        return f"mailto://fleet:{password}@{self.host}:{self.port}?from=fleet@example.org&to=ops@example.org"

    def authenticate(self, _server, _session, _envelope, _mechanism, login):
        if login.password.decode() == self.password:
            return AuthResult(success=True)
        return AuthResult(success=False, handled=False, message=f"535 {login.password.decode()} is wrong")

    async def handle_DATA(self, _server, _session, envelope):  # noqa: N802 - the name that aiosmtpd looks for
        self.arrivals.append(time.monotonic())
        self.mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"


@contextmanager
def mail_server(host: str = HOST, port: int | None = None) -> Iterator[Mailbox]:
    mailbox = Mailbox(host, port or free_port())
    controller = Controller(
        mailbox, host, mailbox.port, ready_timeout=60, authenticator=mailbox.authenticate, auth_require_tls=False
    )
    controller.start()
    try:
        yield mailbox
    finally:
        controller.stop()


class Webhook(ThreadingHTTPServer):
    status = 200
    trickles = False

    def __init__(self, host: str, port: int) -> None:
        super().__init__((host, port), _Handler)
        self.address = f"{host}:{self.server_port}"
        self.url = f"json://{self.address}/{SECRET}"
        self.requests = []  # the path and the headers of each
        self.arrivals = []  # of the requests, by the monotonic clock
        self.accepted = []  # the bodies
        self.hung_up = threading.Event()
        self.closing = threading.Event()

    @property
    def titles(self) -> list[str]:
        return [body["title"] for body in self.accepted]


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status = self.server.status
        self.server.arrivals.append(time.monotonic())
        self.server.requests.append((self.path, self.headers))
        if self.server.trickles:
            self._trickle()
            return
        if status == 200 and body:
            self.server.accepted.append(json.loads(body))
        self.send_response(status, f"about {self.path}")  # as a server may quote the secret
        self.send_header("Content-Length", str(len(self.path)))
        self.end_headers()
        with suppress(OSError):
            self.wfile.write(self.path.encode())

    do_GET = do_POST  # noqa: N815 - the name that http.server looks for

    def _trickle(self):
        try:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nEndless: ")
            while not self.server.closing.wait(0.1):
                self.wfile.write(b"x")
        except OSError:
            self.server.hung_up.set()

    def log_message(self, *_arguments):
        pass


@contextmanager
def webhook_server(host: str = HOST, port: int = 0) -> Iterator[Webhook]:
    with Webhook(host, port) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.closing.set()
            server.shutdown()
