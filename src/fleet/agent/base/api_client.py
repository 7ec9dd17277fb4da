"""Node calls over HTTP, with the node's token."""

import json
import ssl
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from pydantic import ValidationError
from pydantic_core import to_json
from urllib3 import BaseHTTPResponse

from fleet.agent.base.drivers import LIBVIRT
from fleet.client.transport import Host, NoAnswer, chunks
from fleet.config import ConfigError, ConfigProblem, Settings
from fleet.model.errors import (
    ApiUnavailable,
    Conflict,
    Forbidden,
    InvalidRequest,
    NodeNotFound,
    OperationLeaseLost,
    WorkerUnavailable,
)
from fleet.release import RELEASE
from fleet.services.base.calls import NodeCall, NodeCallLane, P, R
from fleet.telemetry import get_logger

CONNECT_SECONDS: Final = 2.0
CONNECT_SECONDS_MAX: Final = 8.0  # a busy API must not spend its time on handshakes that the nodes have given up
# A heartbeat must get past two frozen hosts before its lease expires.
ANSWER_SECONDS: Final = {
    NodeCallLane.HEARTBEAT: 4.0,
    NodeCallLane.NORMAL: 15.0,
    NodeCallLane.SLOW: 30.0,
    NodeCallLane.POLL: 15.0,
    NodeCallLane.STORE: 30.0,
}
TRANSFER_SILENCE_SECONDS: Final = 120.0  # the API syncs a large file to its store
# Every host would give these answers. After any other error, the next host gets the call.
FINAL_ERRORS: Final = {
    error.code: error
    for error in (Conflict, OperationLeaseLost, Forbidden, InvalidRequest, NodeNotFound, WorkerUnavailable)
}

_log = get_logger(__name__)


class _HostFailed(Exception):
    """This host's answer is of no use, but that of another may be."""


class NodeApiClient:
    """Uses one host of `API_URL` until it fails. Threads share the client."""

    def __init__(self, settings: Settings) -> None:
        self._ca_file = settings.api_ca_file
        has_peers = len(settings.api_urls) > 1
        self._hosts = [
            Host(url, self._ca_file, connect_seconds=CONNECT_SECONDS, has_peers=has_peers) for url in settings.api_urls
        ]
        self._node = settings.node_name
        self._token_file = Path(settings.node_token_file)
        self._current = sum(self._node.encode()) % len(self._hosts)  # spreads the nodes over the hosts

    def call(self, call: NodeCall[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Try each host once. After ApiUnavailable, the call may or may not have taken effect."""
        body = to_json(call.signature.bind(*args, **kwargs).arguments)
        what = f"the API call {call.name}"
        path = f"calls/{call.name}@{RELEASE}"
        return self._ask_hosts(path, body, lane=call.lane, what=what, decode=partial(_result, call))

    def fetch(self, path: str) -> bytes:
        """Like `call`, for some MiB at a path below the node's."""
        return self._ask_hosts(path, None, lane=NodeCallLane.STORE, what="the download from the API", decode=bytes)

    def _ask_hosts(
        self, below_node: str, body: bytes | None, *, lane: NodeCallLane, what: str, decode: Callable[[bytes], R]
    ) -> R:
        method = "GET" if body is None else "POST"
        path = f"/nodes/{self._node}/{below_node}"
        headers = {"Authorization": f"Bearer {self._token()}", "Content-Type": "application/json"}
        failures: list[str] = []
        first = self._current
        for host in self._hosts[first:] + self._hosts[:first]:
            try:
                # Each node call is safe to repeat.
                answer = host.request(method, path, body, headers, answer_seconds=ANSWER_SECONDS[lane], repeatable=True)
                _require_no_redirect(host, path, answer)
                if answer.status != HTTPStatus.OK:
                    raise _error(answer.status, answer.data)
                result = decode(answer.data)
            except (NoAnswer, _HostFailed) as error:
                failures.append(f"{host.url}: {error}")
                if isinstance(error, NoAnswer) and isinstance(error.cause, TimeoutError):
                    host.connect_seconds = min(CONNECT_SECONDS_MAX, 2 * host.connect_seconds)
                    # The others may fail too while the database fails over. The next call must not begin here.
                    if host is self._hosts[self._current]:
                        self._current = (self._hosts.index(host) + 1) % len(self._hosts)
                continue
            for other in self._hosts:
                other.connect_seconds = CONNECT_SECONDS
            if failures:
                self._current = self._hosts.index(host)
                _log.warning("api.failed_over", to=host.url, reason="; ".join(failures))
            return result
        raise ApiUnavailable(f"{what} failed ({'; '.join(failures)})")

    @contextmanager
    def transfer(
        self, method: str, path: str, pieces: Iterable[bytes] | None = None, size_bytes: int = 0
    ) -> Iterator[Iterator[bytes]]:
        """Stream a file to or from a path below the node's. After ApiUnavailable, the next host gets the next try."""
        at = self._current
        # A new connection cannot be stale, which matters because `pieces` can be read only once.
        host = Host(self._hosts[at].url, self._ca_file, connect_seconds=CONNECT_SECONDS)
        headers = {"Authorization": f"Bearer {self._token()}", "Content-Length": str(size_bytes)}
        try:
            answer = host.request(
                method,
                f"/nodes/{self._node}/{path}",
                pieces,
                headers,
                answer_seconds=TRANSFER_SILENCE_SECONDS,
                repeatable=False,
                stream=True,
            )
            with closing(host), closing(answer):
                if answer.status not in {HTTPStatus.OK, HTTPStatus.NO_CONTENT}:
                    raise _error(answer.status, b"".join(chunks(answer)))
                yield chunks(answer)
        except (NoAnswer, _HostFailed) as error:
            self._current = (at + 1) % len(self._hosts)
            message = "the transfer between the node and the API failed"
            _log.warning("api.transfer_failed", url=host.url, reason=str(error))
            raise ApiUnavailable(f"{message}: {error}") from error

    def transfer_lines(self, path: str) -> Iterator[dict[str, Any]]:
        """Start long work that answers with a line of JSON for each step. A line with a `code` is its error."""
        with self.transfer("POST", path) as answer:
            unfinished = b""
            for chunk in answer:
                *lines, unfinished = (unfinished + chunk).split(b"\n")
                for line in lines:
                    step = json.loads(line)
                    if "code" in step:
                        raise _error(HTTPStatus.OK, line)
                    yield step

    def close(self) -> None:
        for host in self._hosts:
            host.close()

    def _token(self) -> str:
        """Read the file for each call, so that a new token needs no restart."""
        try:
            token = self._token_file.read_text("ascii", "replace").strip()
        except OSError as error:
            raise ApiUnavailable(f"NODE_TOKEN_FILE {self._token_file} cannot be read: {error.strerror}") from None
        if not (token and token.isascii() and token.isprintable()):  # http.client would quote it in its error
            command = f"fleet node token {self._node} --bare"
            raise ApiUnavailable(f"NODE_TOKEN_FILE {self._token_file} must have one line, from `{command}`")
        return token


def _require_no_redirect(host: Host, path: str, answer: BaseHTTPResponse) -> None:
    target = host.redirect_target(path, answer)
    if target is not None:
        raise _HostFailed(f"it redirects to {target}; if that is the API, put it into API_URL")


def _result(call: NodeCall[P, R], body: bytes) -> R:
    try:
        return call.result.validate_json(body)
    except ValidationError:  # its text may quote user data
        raise _HostFailed("this release cannot read the answer") from None


def _error(status: int, body: bytes) -> Exception:
    if status == HTTPStatus.UNAUTHORIZED:
        return _HostFailed("the token in NODE_TOKEN_FILE is not valid; make a new one with `fleet node token`")
    if status == HTTPStatus.NOT_FOUND and NodeNotFound.code.encode() not in body:
        return _HostFailed(f"it does not know the calls of release {RELEASE}; run one release on all hosts")
    try:
        problem = json.loads(body)
        error = FINAL_ERRORS.get(problem["code"], _HostFailed)
        detail = problem["detail"]
    except (ValueError, KeyError, TypeError):  # a proxy has answered
        return _HostFailed(f"it answered {status}")
    return error(detail)


def has_token(settings: Settings) -> bool:
    """A node with a token uses it, even on a control host, which has `DATABASE_URL` for its other daemons."""
    return bool(settings.node_token_file and settings.api_urls)


def check_access(settings: Settings) -> None:
    """Raise ConfigError unless a node's daemon can make its calls. The token file may appear later."""
    if settings.database_url and settings.node_backend != LIBVIRT:
        return
    if settings.database_url and not has_token(settings):
        reason = (
            "a real node cannot use it, and needs a token: save the output of "
            f"`fleet node token {settings.node_name} --bare` in a file, set NODE_TOKEN_FILE, API_URL and API_CA_FILE, "
            "and remove DATABASE_URL unless this is a control host"
        )
        raise _invalid(settings, "DATABASE_URL", reason)
    if not settings.api_urls:
        raise _invalid(settings, "API_URL", "not set; a node needs API_URL and NODE_TOKEN_FILE")
    settings.require("NODE_TOKEN_FILE")
    check_api_url(settings)


def check_api_url(settings: Settings) -> None:
    if not all(map(_is_http_url, settings.api_urls)):
        raise _invalid(settings, "API_URL", "must be URLs like https://10.0.0.1:13000, separated by commas")
    if settings.api_ca_file:
        try:
            ssl.create_default_context(cafile=settings.api_ca_file)
        except OSError as error:
            raise _invalid(settings, "API_CA_FILE", f"cannot be used: {error.strerror}") from None


def _invalid(settings: Settings, key: str, reason: str) -> ConfigError:
    return ConfigError([ConfigProblem(key, reason, settings.origins.get(key, str(settings.path)))])


def _is_http_url(url: str) -> bool:
    with suppress(ValueError):
        parts = urlsplit(url)
        has_address = bool(parts.hostname) and parts.port != 0
        return parts.scheme in {"http", "https"} and has_address and not set(url) & set("@ ?#")
    return False
