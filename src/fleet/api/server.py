"""Listening sockets, and uvicorn on one of them."""

import asyncio
import logging
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final, cast

import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send

import fleet
from fleet.api.certificate import ServedCertificate
from fleet.api.open_files import OpenFilesWatch
from fleet.api.problems import problem
from fleet.api.protocol import BoundedProtocol
from fleet.api.schemas import json_response
from fleet.api.shakenfist.errors import ShakenFistErrors
from fleet.model.errors import FleetError
from fleet.release import RELEASE, RELEASE_HEADER

BACKLOG: Final = 128
"""In a longer queue, every node of a reconnecting fleet could give up before its TLS handshake begins."""
ACCEPTS_PER_TURN: Final = 32
HEARTBEAT_SECONDS: Final = 1.0
GRACE_SECONDS: Final = 20
KEEP_ALIVE_SECONDS: Final = 75
WEBSOCKET_MESSAGE_BYTES_MAX: Final = 64 * 1024
PING_SECONDS: Final = 20  # less than the time after which proxies close a silent connection
PING_TIMEOUT_SECONDS: Final = 60


def listen(host: str, port: int, workers: int) -> list[socket.socket]:
    """Return one listening socket per worker, all on one port. The kernel spreads connections over them."""
    try:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        with ExitStack() as on_error:

            def bind(*, shared: bool) -> socket.socket:
                # asyncio disables Nagle's algorithm (40 ms per response) only if the protocol is named.
                sock = on_error.enter_context(socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP))
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, shared)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.bind(address)
                return sock

            bind(shared=False).close()  # SO_REUSEPORT would silently share the port with another server
            sockets = [bind(shared=True) for _ in range(workers)]
            for sock in sockets:
                sock.listen(BACKLOG)
            on_error.pop_all()
            return sockets
    except OSError as error:
        advice = "stop the process that listens there, or set API_HOST and API_PORT"
        raise FleetError(f"cannot listen on {host} port {port}: {error.strerror or error}; {advice}") from None


def _websocket_protocol(**arguments: Any) -> asyncio.Protocol:
    from fleet.api.websocket_protocol import BoundedWebSocketProtocol  # noqa: PLC0415 - the API starts faster

    return BoundedWebSocketProtocol(**arguments)


class ApiServer(uvicorn.Server):
    """Serves until SIGTERM or SIGINT, or until `heartbeat`, called from the event loop each second, returns False."""

    def __init__(self, app: ASGIApp, heartbeat: Callable[[], bool], certificate: ServedCertificate | None) -> None:
        logging.getLogger("uvicorn.error").setLevel(logging.WARNING)  # the daemon logs start and stop itself
        config = uvicorn.Config(
            app,
            loop="uvloop",
            http=BoundedProtocol,
            proxy_headers=False,
            access_log=False,
            log_config=None,
            server_header=False,
            headers=[(RELEASE_HEADER, RELEASE)],  # by which an open web console notices an upgrade
            lifespan="on",
            ws=cast("type[asyncio.Protocol]", _websocket_protocol),
            ws_max_size=WEBSOCKET_MESSAGE_BYTES_MAX,
            ws_ping_interval=PING_SECONDS,
            ws_ping_timeout=PING_TIMEOUT_SECONDS,
            ws_per_message_deflate=False,
            ssl_context_factory=(lambda *_: certificate.context) if certificate else None,
            backlog=BACKLOG,
            timeout_keep_alive=KEEP_ALIVE_SECONDS,
            timeout_graceful_shutdown=GRACE_SECONDS,
        )
        super().__init__(config)
        self._certificate = certificate
        self._heartbeat = heartbeat
        self._heartbeat_due = 0.0
        self._open_files = OpenFilesWatch()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """libuv accepts one connection for each listening file in a turn of the loop, so give it several copies.

        Otherwise a busy process takes only a few connections a second, and those of nodes time out in the backlog.
        """
        assert sockets is not None
        copies = [listener.dup() for listener in sockets for _ in range(ACCEPTS_PER_TURN - 1)]
        await super().startup([*sockets, *copies])

    async def on_tick(self, counter: int) -> bool:
        self._open_files.check(len(self.server_state.connections))
        if counter % 10 == 0:  # uvicorn ticks ten times a second
            for connection in list(self.server_state.connections):
                cast("BoundedProtocol", connection).tick()  # a WebSocket has that method too
        # By the clock: ten ticks of a busy loop can take so long that the parent would kill a worker that still serves.
        now = time.monotonic()
        if now >= self._heartbeat_due:
            self._heartbeat_due = now + HEARTBEAT_SECONDS
            if self._certificate:
                self._certificate.refresh()
            if not self._heartbeat():
                return True
        return await super().on_tick(counter)


@contextmanager
def startup_responder(host: str, port: int, certificate: ServedCertificate | None) -> Iterator[None]:
    """Answer `/healthz` while sf-api waits for its database, so that a supervisor does not kill it.

    No thread or socket is left afterwards, so it is safe to fork.
    """

    async def respond(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "lifespan":
            alive = json_response({"status": "ok", "version": fleet.__version__})
            waiting = problem("database_unavailable", "the service is waiting for its database; try again")
            await (alive if scope["path"] == "/healthz" else waiting)(scope, receive, send)

    server = ApiServer(ShakenFistErrors(respond), lambda: True, certificate)
    thread = threading.Thread(target=server.run, args=(listen(host, port, 1),), name="startup-responder")
    thread.start()
    try:
        yield
    finally:
        server.should_exit = True
        thread.join()
