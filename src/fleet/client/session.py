"""Requests to any route: the login, several hosts, retries and paging.

| what happens                      | the session                                                    |
|-----------------------------------|----------------------------------------------------------------|
| a host cannot be reached          | tries the next one, and stays with the one that answers        |
| the answer is lost                | likewise, if `routes.py` allows the request to be sent twice   |
| a proxy answers 502, 503 or 504   | likewise                                                       |
| the token is refused              | logs in again, once                                            |
| 409, 429 or 503 has `Retry-After` | waits that long, and repeats the request if that is safe       |
| a host is of an older release     | logs in at the next one, and raises `ApiTooOld` after the last |

Only the login compares releases. That is enough, because an API refuses the tokens of a newer one.
"""

import json
import os
import re
import secrets
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Self

from fleet.client import credentials, routes
from fleet.client.credentials import TOKEN_SYNTAX, URL_DEFAULT, TokenFile
from fleet.client.errors import (
    SESSION_TOKEN_PATH,
    ApiError,
    ApiTooOld,
    ClientError,
    InvalidArgument,
    UnexpectedResponse,
    Unreachable,
    UntrustedCertificate,
    reason,
)
from fleet.client.file_body import FileBody
from fleet.client.response import Response, decoded
from fleet.client.stored_login import Login, LoginFile
from fleet.client.transport import Host, NoAnswer, chunks
from fleet.names import SYSTEM
from fleet.release import RELEASE, is_older

ANSWER_SECONDS: Final = 30.0
FAILOVER_CONNECT_SECONDS: Final = 5.0
BUSY_RETRIES_MAX: Final = 8
RETRY_WAIT_SECONDS_MAX: Final = 300.0
LOST_RETRIES_MAX: Final = 2  # after each host has had one try
LOST_PAUSE_SECONDS: Final = 0.1
PAGE_ITEMS: Final = 500
GATEWAY_STATUSES: Final = frozenset({502, 503, 504})
NOT_TLS_REASONS: Final = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"})  # by the version of OpenSSL
HOST_TROUBLES: Final = frozenset({"overloaded", "database_unavailable", "queue_unavailable", "strategy_unavailable"})

StrPath = str | os.PathLike[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    method: str
    path: str
    repeatable: bool
    timeout: float
    body: bytes | FileBody | None = field(default=None, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    write: Callable[[bytes], object] | None = None  # receives the body of a download


class Session:
    """Logs in at the first request. Threads may share it."""

    def __init__(
        self,
        url: str | Sequence[str],
        namespace: str = SYSTEM,
        key: str = "",
        ca_file: StrPath | None = None,
        *,
        login: Login | None = None,
        timeout: float | None = None,
        retries: bool = True,
        token_folder: Path | None = None,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        """`url` may name several hosts of one cluster, as a list or with commas.

        `timeout` is how many seconds a host may stay silent; the default is 30. Without `retries`, each host gets one
        try. `token_folder` keeps the token for later processes. `sleep` makes the pause before a retry, and may raise
        to give up. `login` is a person's, in place of a key.
        """
        if login is None and not key.strip():
            raise credentials.missing_key(namespace)
        self.namespace = namespace
        self.ca_file = os.fspath(ca_file) if ca_file else None
        self.timeout = ANSWER_SECONDS if timeout is None else timeout
        if not self.timeout > 0:
            raise InvalidArgument(f"the timeout must be above 0, not {timeout}")
        self._hosts = _hosts(url, self.ca_file)
        self._current = self._hosts[0]
        self._key = key.strip()
        self._login = None if self._key else login
        self._key_source: str | None = None
        self._retries = retries
        self.sleep = sleep
        self._token: str | None = None
        # An older client accepts tokens that this one must not use, so each release has its own file.
        identity = (RELEASE, ",".join(self.urls), namespace, self._login.secret if self._login else self._key)
        self._token_file = token_folder and TokenFile(token_folder, *identity)
        self._login_lock = threading.Lock()

    @classmethod
    def from_env(
        cls,
        *,
        url: str | Sequence[str] | None = None,
        namespace: str | None = None,
        key: str | None = None,
        key_file: StrPath | None = None,
        ca_file: StrPath | None = None,
        environ: Mapping[str, str] = os.environ,
        cache_token: bool = False,
        **options: Any,
    ) -> Self:
        """Take what is not given from where `fleet` takes it, and pass `options` to the constructor.

        That is FLEET_URL, FLEET_NAMESPACE, FLEET_CA_FILE, and FLEET_KEY or else FLEET_KEY_FILE. Without a key, it is
        the login of `fleet login`, with its URL, namespace and CA, or else the admin's key file of this machine.
        `cache_token` shares the tokens of the command line.
        """
        url = url or environ.get("FLEET_URL")
        namespace = namespace or environ.get("FLEET_NAMESPACE")
        ca_file = ca_file or environ.get("FLEET_CA_FILE")
        login = None if key or credentials.names_key(key_file, environ) else LoginFile(environ).find(url)
        if login is not None:
            url = url or login.url
            namespace = namespace or login.namespace
            ca_file = ca_file or login.ca_file
            options["login"] = login
        namespace = namespace or SYSTEM
        key_source = None
        if not key and login is None:
            key, key_source = credentials.find_key(namespace, Path(key_file) if key_file else None, environ)
        if cache_token:
            options["token_folder"] = credentials.token_folder(environ)
        url = url or URL_DEFAULT
        failover_urls = environ.get("FLEET_FAILOVER_URLS", "")
        if url == failover_urls.partition(",")[0]:  # any other URL may be that of another cluster
            url = failover_urls
        session = cls(url, namespace, key or "", ca_file, **options)
        session._key_source = key_source
        return session

    @property
    def urls(self) -> list[str]:
        return [host.url for host in self._hosts]

    @property
    def url(self) -> str:
        """The host that gets the next request."""
        return self._current.url

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.namespace} at {', '.join(self.urls)}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections. A later request opens a new one."""
        for host in self._hosts:
            host.close()

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        query: Mapping[str, Any] | None = None,
        idempotency_key: str | None = None,
        timeout: float | None = None,
    ) -> Any:
        """Return the JSON of a successful answer, or raise `ApiError`.

        A route that honours `Idempotency-Key` gets a random one, unless the caller has its own.
        """
        method = method.upper()
        path = routes.with_query(path, query or {})
        if idempotency_key is None and routes.honours_key(method, path):
            idempotency_key = secrets.token_hex(16)
        response = self.send(method, path, body, idempotency_key=idempotency_key, timeout=timeout)
        if not response.ok:
            raise response.error(path, *self._other_namespace_hints(response, path, body), body=body)
        return response.body

    def get(self, path: str, /, **query: Any) -> Any:
        return self.request("GET", path, query=query)

    def iterate(self, path: str, /, *, limit: int | None = None, **query: Any) -> Iterator[Any]:
        """Yield all items of a list, or the first `limit`. Each page is read when it is needed."""
        cursor = None
        count = 0
        while limit is None or count < limit:
            size = PAGE_ITEMS if limit is None else min(PAGE_ITEMS, limit - count)
            page = self.get(path, limit=size, cursor=cursor, **query)
            if not isinstance(page, Mapping) or "items" not in page:
                raise UnexpectedResponse(f"{self.url}{path} did not answer with a list")
            yield from page["items"]
            count += len(page["items"])
            cursor = page.get("next_cursor")
            if cursor is None:
                return

    def get_all(self, path: str, /, *, limit: int | None = None, **query: Any) -> list[Any]:
        return list(self.iterate(path, limit=limit, **query))

    def download(self, path: str, write: Callable[[bytes], object]) -> None:
        """Pass a file to `write` in chunks. A download that breaks off is not repeated."""
        request = _Request(method="GET", path=path, repeatable=True, timeout=self.timeout, write=write)
        response = self._patiently(request, self._with_token)
        if not response.ok:
            raise response.error(path)

    def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        idempotency_key: str | None = None,
        timeout: float | None = None,
    ) -> Response:
        """Like `request`, but return a refusal too, and make up no key. A failed login still raises."""
        if not path.startswith("/"):
            raise InvalidArgument(f"the path {path!r} must start with a slash")
        headers = {"Idempotency-Key": idempotency_key} if idempotency_key else {}
        if isinstance(body, FileBody):
            headers |= {"Content-Type": "application/octet-stream", "Content-Length": str(body.size)}
        elif body is not None:
            headers["Content-Type"] = "application/json"
            body = json.dumps(body).encode()
        request = _Request(
            method=method.upper(),
            path=path,
            body=body,
            headers=headers,
            repeatable=routes.is_repeatable(method.upper(), path, has_key=bool(idempotency_key)),
            timeout=timeout or self.timeout,
        )
        return self._patiently(request, self._with_token)

    def fetch_remedies(self, refusal: ApiError) -> bool:
        """Add the remedies and the brief that a busy API has left out of a refusal. Return whether it did so."""
        decision_id = refusal.problem.get("decision_id")
        if not decision_id or "remedies" in refusal.problem:
            return False
        with suppress(ClientError, KeyError):
            record = self.get(f"/decisions/{decision_id}")["record"]
            refusal.problem["remedies"] = record["remedies"]
            if "brief" in record:
                refusal.problem["brief"] = record["brief"]
        return "remedies" in refusal.problem

    def token(self, *, refused: str | None = None) -> str:
        """Return the bearer token. Log in if there is none, or if it is the `refused` one."""
        with self._login_lock:
            if self._token is None and self._token_file:
                self._token = self._token_file.read()
            if self._token is None or self._token == refused:
                self._token = self._log_in()
                if self._token_file:
                    self._token_file.write(self._token)
            return self._token

    def log_out(self) -> bool:
        """End the person's login, or the key's token, with its consoles. Return False if there was none to end."""
        with self._login_lock:
            token = self._token or (self._token_file.read() if self._token_file else None)
            if self._login is not None:
                request = self._public_request("POST", "/auth/logout", {"secret": self._login.secret})
            elif token is not None:
                bearer = {"Authorization": f"Bearer {token}"}
                request = replace(self._public_request("POST", "/auth/logout"), headers=bearer)
            else:
                return False
            response = self._patiently(request, self._to_any_host)
            if not (response.ok or response.code == "unauthenticated"):
                raise response.error(request.path)
            self._token = None
            if self._token_file:
                self._token_file.remove()
            return response.ok

    def request_without_token(self, method: str, path: str, body: Any = None) -> Any:
        """Like `request`, for a route that needs no login and is safe to repeat."""
        response = self._patiently(self._public_request(method, path, body), self._to_any_host)
        if not response.ok:
            raise response.error(path)
        return response.body

    def _public_request(self, method: str, path: str, body: Any = None) -> _Request:
        return _Request(
            method=method,
            path=path,
            body=None if body is None else json.dumps(body).encode(),
            headers={"Content-Type": "application/json"},
            repeatable=True,
            timeout=self.timeout,
        )

    def _other_namespace_hints(self, response: Response, path: str, body: Any) -> list[str]:
        """For a token of one namespace, the person's other namespaces do not exist."""
        if self._login is None or not response.code or response.body.get("missing") != "namespace":
            return []
        named = [*re.split(r"[/?&=]|%2F", path), body.get("namespace") if isinstance(body, Mapping) else None]
        others = [name for name in self._login.namespaces if name != self.namespace and name in named]
        return [f"you work in {self.namespace}; for {name}, add --as {name} or set FLEET_NAMESPACE" for name in others]

    def _login_advice(self, login: Login, response: Response) -> str:
        subject = f"the login of {login.person} at {self.url}"
        if working := [name for name in response.body.get("namespaces", ()) if name != self.namespace]:
            return f"{subject} works in {', '.join(working)}; choose with --as {working[0]} or FLEET_NAMESPACE"
        return f"{subject} does not work" + ("; run `fleet login`" if response.status < 429 else "")

    def _log_in(self) -> str:
        for _ in self._hosts:
            token, release = self._ask_for_token()
            if release is not None and not is_older(release, RELEASE):
                return token
            outdated = self._current  # it may be the only one that has missed an upgrade
            self._current = self._hosts[(self._hosts.index(outdated) + 1) % len(self._hosts)]
        raise _too_old(outdated, release, self.timeout)

    def _ask_for_token(self) -> tuple[str, str | None]:
        """Return a token, and the release that the API names with it."""
        login = self._login
        if login is None:
            request = self._public_request("POST", "/auth", {"namespace": self.namespace, "key": self._key})
        else:
            grant = login.grant if self.namespace == login.namespace else None
            body = {"secret": login.secret, "namespace": self.namespace, "grant": grant}
            request = self._public_request("POST", SESSION_TOKEN_PATH, body)
        response = self._patiently(request, self._to_any_host)
        if response.code and login is not None:
            raise response.error(request.path, self._login_advice(login, response))
        if response.code:
            source = f" with the key from {self._key_source}" if self._key_source else ""
            raise response.error("/auth", f"login failed at {self.url} for the namespace {self.namespace}{source}")
        token = response.body.get("token") if isinstance(response.body, Mapping) else None
        if not (isinstance(token, str) and TOKEN_SYNTAX.fullmatch(token)):
            # The body may echo the key, so it is not shown.
            message = f"no token from {self.url}{request.path}: it answered {response.status}"
            message += ", and does not answer as fleet does"
            raise UnexpectedResponse(message, status=response.status)
        release = response.body.get("release")
        return token, release if isinstance(release, str) else None

    def _patiently(self, request: _Request, send: Callable[[_Request], Response]) -> Response:
        """Repeat a request after its `Retry-After`, unless the waits would add up to more than the limit."""
        waits: list[float] = []
        while True:
            response = replace(send(request), repeats=len(waits))
            if not (self._retries and _may_retry(request, response)):
                return response
            waits.append(response.retry_seconds)
            if len(waits) > BUSY_RETRIES_MAX or sum(waits) > RETRY_WAIT_SECONDS_MAX:
                return response
            self.sleep(waits[-1])

    def _with_token(self, request: _Request) -> Response:
        def send(token: str) -> Response:
            return self._to_any_host(replace(request, headers={**request.headers, "Authorization": f"Bearer {token}"}))

        token = self.token()
        response = send(token)
        return send(self.token(refused=token)) if response.refuses_token else response

    def _to_any_host(self, request: _Request) -> Response:
        first = self._hosts.index(self._current)
        count = len(self._hosts)
        failures: dict[str, NoAnswer] = {}
        was_sent = False
        from_proxy = None
        for attempt in range(count + LOST_RETRIES_MAX if self._retries else count):
            host = self._hosts[(first + attempt) % count]
            following = self._hosts[(first + attempt + 1) % count]
            if attempt >= count:
                if from_proxy is None and all(map(_is_untrusted, failures.values())):
                    break
                if from_proxy is not None and from_proxy.retry_after:  # it has named a longer pause
                    break
                self.sleep(LOST_PAUSE_SECONDS * (attempt - count + 1))
            try:
                response = _exchange(host, request)
            except NoAnswer as failure:
                failures[host.url] = failure
                was_sent = was_sent or failure.was_sent
                self._current = following
                if was_sent and not request.repeatable:
                    break
                continue
            is_from_proxy = response.code is None and response.status in GATEWAY_STATUSES
            self._current = following if is_from_proxy or response.code in HOST_TROUBLES else host
            if not (is_from_proxy and request.repeatable):
                return response
            from_proxy = response
        if from_proxy is not None:
            return from_proxy
        raise _unreachable(request, failures, was_sent=was_sent)


def _exchange(host: Host, request: _Request) -> Response:
    started = time.perf_counter()
    answer = host.request(
        request.method,
        request.path,
        request.body,
        request.headers,
        answer_seconds=request.timeout,
        repeatable=request.repeatable,
        stream=request.write is not None,
    )
    body = None
    if request.write is None:
        body = decoded(answer.data)
    elif answer.status != 200:
        body = decoded(b"".join(chunks(answer)))
    else:
        try:
            for chunk in chunks(answer):
                request.write(chunk)
        except NoAnswer as failure:  # `write` has a part already, so no other host may start again
            raise _unreachable(request, {host.url: failure}, was_sent=True) from None
    target = host.redirect_target(request.path, answer)
    if target is not None:  # following it could give the key to another host
        hint = "fleet follows no redirect; if that is the API, use it as the URL (FLEET_URL)"
        raise UnexpectedResponse(f"{host.url} redirects to {target}", hint, status=answer.status)
    retry_after = answer.headers.get("Retry-After", "")
    if retry_after and isinstance(body, dict):
        body["retry_after"] = retry_after
    return Response(answer.status, body, time.perf_counter() - started, retry_after=retry_after)


def _too_old(host: Host, release: str | None, timeout: float) -> ApiTooOld | UnexpectedResponse:
    release = release or _version_at(host, timeout)
    if release is None:
        message = f"{host.url} names no release of fleet, neither at /auth nor at /healthz"
        return UnexpectedResponse(f"{message}; this client needs an API of {RELEASE} or newer")
    return ApiTooOld(
        f"the API at {host.url} is fleet {release}, but this client needs {RELEASE} or newer",
        f"upgrade the cluster, or use the client of fleet {release}",
    )


def _version_at(host: Host, timeout: float) -> str | None:
    """Before 0.6.0, only `/healthz` has the version. Without one, the server may not be fleet at all."""
    try:
        health = _exchange(host, _Request(method="GET", path="/healthz", repeatable=True, timeout=timeout)).body
    except NoAnswer:
        return None
    version = health.get("version") if isinstance(health, Mapping) and health.get("status") == "ok" else None
    return version if isinstance(version, str) and is_older(version, RELEASE) else None


def _may_retry(request: _Request, response: Response) -> bool:
    if not response.retry_after:
        return False
    if response.status == 429:
        return request.path != "/auth"  # there it means that this address has sent too many wrong keys
    if response.status in GATEWAY_STATUSES:  # the ledger may have failed just after the commit, and a proxy cannot know
        return request.repeatable or response.code not in {"database_unavailable", None}
    return response.status == 409  # the first request with this Idempotency-Key is still running


def _hosts(url: str | Sequence[str], ca_file: str | None) -> list[Host]:
    given = url.split(",") if isinstance(url, str) else url
    addresses = [address.strip() for address in given if address.strip()]
    connect_seconds = FAILOVER_CONNECT_SECONDS if len(addresses) > 1 else ANSWER_SECONDS
    hosts = []
    for address in addresses or [""]:
        try:
            hosts.append(Host(address, ca_file, connect_seconds=connect_seconds, has_peers=len(addresses) > 1))
        except ValueError:
            shown = address.rpartition("@")[2]  # without a password
            message = f"{shown!r} is not a http:// or https:// address"
            raise InvalidArgument(message, f"for example {URL_DEFAULT}") from None
    if ca_file and any(host.url.startswith("https:") for host in hosts):
        try:
            ssl.create_default_context(cafile=ca_file)
        except OSError as error:
            raise InvalidArgument(f"the CA file {ca_file} cannot be read: {reason(error)}") from None
    return hosts


def _is_untrusted(failure: NoAnswer) -> bool:
    return isinstance(failure.cause, ssl.SSLCertVerificationError)


def _unreachable(request: _Request, failures: Mapping[str, NoAnswer], *, was_sent: bool) -> Unreachable:
    parts = []
    for url, failure in failures.items():
        if isinstance(failure.cause, ssl.SSLCertVerificationError):
            parts.append(f"the certificate of {url} is not trusted: {failure.cause.verify_message}")
        else:
            parts.append(f"{url} does not answer ({request.method} {request.path}): {reason(failure.cause)}")
    message = "; ".join(parts)
    if all(map(_is_untrusted, failures.values())):
        return UntrustedCertificate(message, "name the file of its CA in FLEET_CA_FILE")
    if any(getattr(failure.cause, "reason", None) in NOT_TLS_REASONS for failure in failures.values()):
        return Unreachable(message, "that port does not speak TLS; try http:// in place of https://", was_sent=was_sent)
    if was_sent and request.method != "GET" and request.path not in {"/auth", SESSION_TOKEN_PATH}:
        return Unreachable(message, "the request was sent, and may have taken effect", was_sent=True)
    return Unreachable(message, was_sent=was_sent)
