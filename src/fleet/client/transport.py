"""HTTP to one API host, for the client and for the agent. It uses no proxy and follows no redirect."""

import socket
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final
from urllib.parse import quote, urljoin, urlsplit

from urllib3 import BaseHTTPResponse, HTTPConnectionPool, HTTPResponse, HTTPSConnectionPool
from urllib3.connection import HTTPConnection, HTTPSConnection, port_by_scheme
from urllib3.exceptions import ClosedPoolError, HTTPError, IncompleteRead

from fleet import __version__

CHUNK_BYTES: Final = 1024 * 1024
DEAD_HOST_SECONDS: Final = 5
SMALL_BODY_BYTES: Final = 32 * 1024  # a host's kernel accepts this much although its API is busy
IDLE_CONNECTIONS_MAX: Final = 128
TARGET_CHARACTERS_MAX: Final = 200
USER_AGENT: Final = f"fleet/{__version__}"


class NoAnswer(Exception):
    """The connection failed. `cause` is the system's error.

    Unless `was_sent`, the host has seen nothing of the request. With `is_stale`, a new connection may work.
    """

    def __init__(self, error: BaseException, *, was_sent: bool = True, is_stale: bool = False) -> None:
        while isinstance(error, HTTPError) and not isinstance(error, IncompleteRead):
            wrapped = next((part for part in error.args if isinstance(part, Exception)), error.__cause__)
            if wrapped is None:
                break
            error = wrapped
        self.cause = ConnectionError("the connection was closed early") if isinstance(error, IncompleteRead) else error
        self.was_sent = was_sent
        self.is_stale = is_stale
        super().__init__(str(self.cause))


class Host:
    """Keeps its connections open between requests. Threads may share it, and it can be used after `close`."""

    def __init__(self, url: str, ca_file: str | None, *, connect_seconds: float, has_peers: bool = False) -> None:
        """Raise ValueError unless `url` is an http:// or https:// address.

        A host that `has_peers` is given up as soon as its kernel stops answering, however long its API may take.
        """
        parts = urlsplit(url)
        if parts.scheme not in {"http", "https"} or not parts.hostname:
            raise ValueError("not a http:// or https:// address")
        self.connect_seconds = connect_seconds
        self._prefix = parts.path.rstrip("/")
        self.url = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{self._prefix}"  # messages show no password
        # Without a port, http.client would take the end of an IPv6 address for one.
        port = port_by_scheme[parts.scheme] if parts.port is None else parts.port
        self._new_pool: Callable[[], HTTPConnectionPool] = partial(
            _TlsPool if parts.scheme == "https" else _Pool,
            parts.hostname,
            port,
            maxsize=IDLE_CONNECTIONS_MAX,
            connect_seconds=lambda: self.connect_seconds,
            ca_file=ca_file or None,
            has_peers=has_peers,
        )
        self._pool: HTTPConnectionPool = self._new_pool()

    def request(
        self,
        method: str,
        path: str,
        body: bytes | Iterable[bytes] | None,
        headers: Mapping[str, str],
        *,
        answer_seconds: float,
        repeatable: bool,
        stream: bool = False,
    ) -> BaseHTTPResponse:
        """Return a response of any status, or raise NoAnswer. With `stream`, `chunks` must read its body.

        urllib3 replaces an idle connection that the host has closed. If the host closes it just as the request leaves,
        that looks like a crash after the request arrived, so only a `repeatable` request is sent again.
        """

        def attempt() -> BaseHTTPResponse:
            try:
                return self._pool.urlopen(
                    method,
                    self._prefix + path,
                    body=body,
                    headers={"User-Agent": USER_AGENT, **headers},
                    timeout=answer_seconds,
                    retries=False,
                    redirect=False,
                    preload_content=not stream,
                )
            except ClosedPoolError as error:  # another thread has just called `close`
                raise NoAnswer(error, was_sent=False, is_stale=True) from error
            except NoAnswer:
                self.close()  # the idle connections are probably dead too
                raise
            except HTTPError as error:
                self.close()
                raise NoAnswer(error) from error

        try:
            return attempt()
        except NoAnswer as failure:
            if not failure.is_stale or (failure.was_sent and not repeatable):
                raise
        return attempt()

    def redirect_target(self, path: str, response: BaseHTTPResponse) -> str | None:
        """Return the address that a redirect names in place of this host's, without a password or a query."""
        location = response.get_redirect_location()
        if not location:
            return None
        try:
            parts = urlsplit(urljoin(self.url + path, location))
        except ValueError:
            return None
        prefix = parts.path.removesuffix(path.partition("?")[0])
        target = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{prefix}"
        return quote(target, safe=":/[]%")[:TARGET_CHARACTERS_MAX]

    def close(self) -> None:
        """Close the idle connections now, and the others when their requests end."""
        old = self._pool
        self._pool = self._new_pool()
        old.close()


def chunks(response: BaseHTTPResponse) -> Iterator[bytes]:
    """Yield the body of a streamed response. Raise NoAnswer if it ends before its `Content-Length`."""
    try:
        yield from response.stream(CHUNK_BYTES)
    except HTTPError as error:
        raise NoAnswer(error) from error
    finally:
        response.close()
        response.release_conn()


class _Connection(HTTPConnection):
    """Says whether a failed request can have arrived, and gives only the handshake the short time limit.

    urllib3's own connect timeout also applies to sending the body, which would break an upload at its first pause.
    """

    def __init__(
        self, *args: Any, connect_seconds: Callable[[], float], ca_file: str | None, has_peers: bool, **options: Any
    ) -> None:
        super().__init__(*args, **options)
        self._connect_seconds = connect_seconds
        self._ca_file = ca_file
        self._watches_host = has_peers and hasattr(socket, "TCP_USER_TIMEOUT")  # only Linux has it
        self._has_answered = False

    def connect(self) -> None:
        answer_seconds = self.timeout
        assert isinstance(answer_seconds, int | float)
        self._has_answered = False
        self.timeout = min(self._connect_seconds(), answer_seconds)
        try:
            self._handshake()
        except (HTTPError, OSError) as error:
            raise NoAnswer(error, was_sent=False) from error
        self.timeout = answer_seconds
        self.sock.settimeout(answer_seconds)

    def _handshake(self) -> None:
        super().connect()

    def request(self, *args: Any, **options: Any) -> None:
        body = options.get("body") or b""
        # The kernel would also give up on a host that only pauses in reading a large body.
        if self._watches_host and isinstance(body, bytes) and len(body) <= SMALL_BODY_BYTES:
            if self.sock is None:
                self.connect()
            _watch_host(self.sock)
        # As urllib3 does for a broken pipe: the answer says why the host stopped reading.
        with suppress(ssl.SSLEOFError):
            super().request(*args, **options)

    def getresponse(self) -> HTTPResponse:  # type: ignore[override]
        if self._watches_host and self.sock is not None:  # the host may die after it has acknowledged the request
            self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        try:
            response = super().getresponse()
        except (ConnectionError, ssl.SSLError) as error:
            raise NoAnswer(error, is_stale=self._has_answered) from error
        self._has_answered = True
        if self._watches_host and self.sock is not None:  # an idle connection must cause no traffic
            self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
            self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0)
        return response


def _watch_host(connected: socket.socket) -> None:
    """A host without power closes no connection. It shows only in that nothing is acknowledged."""
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, DEAD_HOST_SECONDS * 1000)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)


class _TlsConnection(_Connection, HTTPSConnection):
    def _handshake(self) -> None:
        """Read the CA file each time, so that a new one needs no restart."""
        self.ssl_context = ssl.create_default_context(cafile=self._ca_file)
        super()._handshake()


class _Pool(HTTPConnectionPool):
    ConnectionCls = _Connection


class _TlsPool(HTTPSConnectionPool):
    ConnectionCls = _TlsConnection
