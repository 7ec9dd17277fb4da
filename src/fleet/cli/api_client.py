"""The HTTP client: keep-alive connections, token renewal and bounded retries."""

import contextlib
import http.client
import json
import os
import ssl
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from fleet.cli.outcome import Misused, reason

ANSWER_SECONDS_MAX: Final = 30.0
BUSY_RETRIES_MAX: Final = 8
RETRY_WAIT_SECONDS_MAX: Final = 300.0
LOST_RETRIES_MAX: Final = 3
CHUNK_BYTES: Final = 1024 * 1024


class Unreachable(Exception):
    """The service did not respond."""


class Unexpected(Exception):
    """The command cannot continue with the response that it got."""


@dataclass(frozen=True, slots=True)
class ApiResponse:
    """A response. `seconds` is the duration of the last attempt, `repeats` the number of retries."""

    status: int
    body: Any
    seconds: float
    repeats: int = 0
    retry_after: str = ""

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300

    @property
    def refuses_token(self) -> bool:
        """After many bad tokens from one address, the API rejects a bad token with 429 instead of 401."""
        is_limited = self.status == 429 and isinstance(self.body, Mapping) and self.body.get("budget") == "tokens"
        return self.status == 401 or is_limited

    def sentence(self) -> str:
        if isinstance(self.body, Mapping):
            return f"{self.status} {self.body.get('code', '')}: {self.body.get('detail') or self.body.get('title', '')}"
        return f"{self.status}: {str(self.body)[:200]}"


@dataclass(frozen=True, slots=True)
class FileBody:
    """The first `size` bytes of a file in chunks. A retry can iterate over it again."""

    path: Path
    size: int
    on_chunk: Callable[[], None]

    def __iter__(self) -> Iterator[bytes]:
        with self.path.open("rb") as file:
            while left := self.size - file.tell():
                chunk = file.read(min(CHUNK_BYTES, left))
                if not chunk:
                    raise Unexpected(f"{self.path} became shorter while it was read")
                yield chunk
                self.on_chunk()


class LoginFailed(Unexpected):
    def __init__(self, url: str, answer: ApiResponse) -> None:
        super().__init__(f"no token from {url}/auth: {answer.sentence()}")
        self.answer = answer


@dataclass(slots=True)
class Session:
    """Credentials and the token that all threads share. `token_file` caches the token between commands."""

    url: str
    key: str
    namespace: str = "system"
    sleep: Callable[[float], None] = time.sleep
    token_file: Path | None = None
    ca_file: str | None = field(default_factory=lambda: os.environ.get("FLEET_CA_FILE"))
    _token: str = ""
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def caller(self) -> "ApiClient":
        return ApiClient(self)

    def token(self, caller: "ApiClient", refused: str = "") -> str:
        """Return the token. Log in if there is none, or if it is the `refused` one."""
        with self._lock:
            if self.token_file and not self._token:
                with contextlib.suppress(OSError, UnicodeError):
                    self._token = self.token_file.read_text(encoding="ascii").strip()
            if self._token and self._token != refused:
                return self._token
            answer = caller.log_in({"namespace": self.namespace, "key": self.key})
            if not answer.ok:
                raise LoginFailed(self.url, answer)
            self._token = answer.body["token"]
            if self.token_file:
                draft = self.token_file.with_suffix(f".{os.getpid()}")
                with contextlib.suppress(OSError):  # The command works without the cache.
                    draft.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
                    draft.touch(mode=0o600)
                    draft.write_text(self._token)
                    draft.replace(self.token_file)
            return self._token


class ApiClient:
    """One connection, opened on first use. Not thread-safe."""

    def __init__(self, session: Session) -> None:
        self._session = session
        parts = urlsplit(session.url)
        if parts.scheme not in {"http", "https"} or not parts.hostname:
            raise Unexpected(f"{session.url!r} is not a http:// or https:// address")
        host = parts.hostname
        port = parts.port
        if parts.scheme == "http":
            self._connection = http.client.HTTPConnection(host, port, timeout=ANSWER_SECONDS_MAX)
        else:
            try:
                tls = ssl.create_default_context(cafile=session.ca_file)
            except OSError as error:
                raise Misused(f"the CA file {session.ca_file} cannot be read: {reason(error)}") from None
            self._connection = http.client.HTTPSConnection(host, port, timeout=ANSWER_SECONDS_MAX, context=tls)
        self._prefix = parts.path.rstrip("/")

    def close(self) -> None:
        self._connection.close()

    def token(self) -> str:
        return self._session.token(self)

    def set_timeout(self, seconds: float) -> None:
        self._connection.timeout = seconds
        self.close()  # The timeout applies from the next connect.

    def get(self, path: str) -> Any:
        return self.must("GET", path)

    def must(self, method: str, path: str, body: Any = None) -> Any:
        """Return the body of a successful response, or raise `Unexpected`."""
        answer = self.call(method, path, body)
        if not answer.ok:
            raise Unexpected(f"{method} {self._session.url}{path} answered {answer.sentence()}")
        return answer.body

    def pages(self, path: str, limit: int = 500) -> list[Any]:
        """Return all items of a list, read in pages of `limit`."""
        path += f"{'&' if '?' in path else '?'}limit={limit}"
        page = self.get(path)
        items: list[Any] = page["items"]
        while page.get("next_cursor"):
            page = self.get(f"{path}&cursor={page['next_cursor']}")
            items += page["items"]
        return items

    def call(self, method: str, path: str, body: Any = None, *, key: str = "") -> ApiResponse:
        """Send an authenticated request with `key` as its `Idempotency-Key`. A 429 or 503 may be retried."""
        headers = {"Idempotency-Key": key} if key else {}

        def send() -> ApiResponse:
            token = self._session.token(self)
            answer = self.raw(method, path, body, {**headers, "Authorization": f"Bearer {token}"})
            if answer.refuses_token:
                token = self._session.token(self, refused=token)
                answer = self.raw(method, path, body, {**headers, "Authorization": f"Bearer {token}"})
            return answer

        return self._retried(send, {429, 503})

    def log_in(self, credentials: Mapping[str, str]) -> ApiResponse:
        """A 429 is not retried: it means that this address has sent too many wrong keys."""
        return self._retried(partial(self.raw, "POST", "/auth", credentials, {}), {503})

    def _retried(self, send: Callable[[], ApiResponse], statuses: Collection[int]) -> ApiResponse:
        """Repeat a request after its `Retry-After`, unless the waits would add up to more than the limit."""
        waits: list[float] = []
        while True:
            answer = replace(send(), repeats=len(waits))
            if answer.status not in statuses or not answer.retry_after:
                return answer
            waits.append(_retry_seconds(answer.retry_after))
            if len(waits) > BUSY_RETRIES_MAX or sum(waits) > RETRY_WAIT_SECONDS_MAX:
                return answer
            self._session.sleep(waits[-1])

    def download(self, path: str, write: Callable[[bytes], object]) -> ApiResponse:
        """Pass a file to `write` in chunks. Only a refusal has a body. The token must come from a recent call."""
        return self._retried(partial(self._download_once, path, write), {503})

    def _download_once(self, path: str, write: Callable[[bytes], object]) -> ApiResponse:
        headers = {"Authorization": f"Bearer {self._session.token(self)}"}
        started = time.perf_counter()
        with self._download_errors(path):
            self._connection.request("GET", self._prefix + path, headers=headers)
            response = self._connection.getresponse()
            if response.status != http.client.OK:
                refusal = _decoded(response.read())
                retry_after = response.headers.get("Retry-After", "")
                return ApiResponse(response.status, refusal, time.perf_counter() - started, retry_after=retry_after)
        while not response.isclosed():
            with self._download_errors(path):
                chunk = response.read(CHUNK_BYTES)
                if response.length and not chunk:
                    raise ConnectionError("the connection was closed early")
            write(chunk)
        return ApiResponse(response.status, None, time.perf_counter() - started)

    @contextlib.contextmanager
    def _download_errors(self, path: str) -> Iterator[None]:
        try:
            yield
        except (http.client.HTTPException, OSError) as error:
            self.close()
            raise Unreachable(f"{self._session.url} does not answer (GET {path}): {reason(error)}") from error

    def raw(self, method: str, path: str, body: Any, headers: Mapping[str, str]) -> ApiResponse:
        """Send a request. If the connection fails, send it again only if that cannot apply it twice."""
        if isinstance(body, FileBody):
            headers = {"Content-Type": "application/octet-stream", "Content-Length": str(body.size), **headers}
        elif body is not None:
            body = json.dumps(body).encode()
            headers = {"Content-Type": "application/json", **headers}
        idempotent = method != "POST" or "Idempotency-Key" in headers or path == "/auth"
        for attempt in range(1, LOST_RETRIES_MAX + 1):
            reused = self._connection.sock is not None
            started = time.perf_counter()
            try:
                self._connection.request(method, self._prefix + path, body=body, headers=headers)
                response = self._connection.getresponse()
                content = response.read()
                break
            except ssl.SSLCertVerificationError as error:
                self.close()
                problem = f"the certificate of {self._session.url} is not trusted: {error.verify_message}"
                raise Unreachable(f"{problem}; name its CA with --ca-file or FLEET_CA_FILE") from error
            except (http.client.HTTPException, OSError) as error:
                self.close()
                # The server had closed the idle connection, so it did not receive the request.
                unsent = reused and isinstance(
                    error, http.client.RemoteDisconnected | BrokenPipeError | ssl.SSLEOFError
                )
                if not (idempotent or unsent) or attempt == LOST_RETRIES_MAX:
                    message = f"{self._session.url} does not answer ({method} {path}): {reason(error)}"
                    raise Unreachable(message) from error
                self._session.sleep(0.1 * attempt)
        decoded = _decoded(content)
        retry_after = response.headers.get("Retry-After", "")
        if retry_after and isinstance(decoded, dict):
            decoded["retry_after"] = retry_after
        return ApiResponse(response.status, decoded, time.perf_counter() - started, retry_after=retry_after)


def _decoded(content: bytes) -> Any:
    try:
        return json.loads(content) if content else None
    except ValueError:
        return content.decode(errors="replace")


def _retry_seconds(header: str) -> float:
    """Parse `Retry-After`: seconds or an HTTP date. An invalid value counts as one second."""
    with contextlib.suppress(ValueError):
        return max(0.0, float(header))
    with contextlib.suppress(ValueError, OverflowError):
        return max(0.0, parsedate_to_datetime(header).timestamp() - time.time())
    return 1.0
