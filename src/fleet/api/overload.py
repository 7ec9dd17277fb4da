"""Bounds the requests that one API process works on, and lets the calls of nodes go first (docs/adr/0034).

| request | treatment |
|---|---|
| a node's call or transfer, a health check, `/metrics`, the root page of `/sf`, a WebSocket | passes |
| its namespace holds as many places as are still free | 503 `overloaded`, before its body is read |
| it has no valid token, and its address has had its part of those places | likewise |
| it is a read, and its namespace has `READS_AT_ONCE` running | takes a place, and waits for one of them and its turn |
| work queues, or others wait | takes a place, and waits for its namespace's turn |
| any other | takes a place, and starts |

A request holds its place until its response begins, so a download is no load. An upload calls `release_place`.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple

from anyio import move_on_after
from anyio.to_thread import current_default_thread_limiter
from starlette.requests import HTTPConnection
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from fleet.api.dependencies import TOKEN_CHARACTERS_MAX, client_address
from fleet.api.problems import problem
from fleet.api.throttles import LimitPerKey
from fleet.model.access.permissions import Permission
from fleet.names import SYSTEM
from fleet.services.access.authentication import NODE_TOKEN_PREFIX, cached_claims
from fleet.telemetry import get_logger

PLACES: Final = 192
"""One namespace can take half of them, two a third each, and so on. Some therefore stay free for the next one."""
PLACES_RESERVED: Final = 8
"""For the admin and for logins, even if no place is free."""
READS_AT_ONCE: Final = 2
"""Of a namespace. One page can cost dozens of creates, and the event loop waits for each thread that computes."""
READ_SECONDS_MAX: Final = 0.5
"""A read that lasts longer no longer counts: it probably waits, for example for a lock in the database."""
TURN_SECONDS_MAX: Final = 0.1
"""While work queues, one request starts in this time, so that busy nodes cannot lock everyone else out."""
BUSY_THREADS: Final = 2
BUSY_TURN_SECONDS_MAX: Final = 1.0
"""Applies while that many of the common threads work. More would only take the interpreter from the nodes."""
FLOOD_PLACES: Final = 16
FLOOD_PAUSE_SECONDS_MAX: Final = 1.0
"""A namespace with more than that many places pauses before each turn, while work queues or the event loop is slow."""
ROUND_SECONDS_MAX: Final = 0.02
"""A longer round of the event loop is slow."""
WAIT_SECONDS_MAX: Final = 20.0
"""Then a request is refused after all: its client would not wait for the answer much longer."""
POLL_SECONDS: Final = 0.005
LOG_EVERY_SECONDS: Final = 60
LIMITED_KEPT_MAX: Final = 4096
ANONYMOUS: Final = "(no token)"
SYSTEM_LIMITED: Final = f"{SYSTEM} (not the admin)"
"""Operators and holders of a tag in `system` pay apart, so that they cannot take the admin's places."""

_UNGUARDED_PATHS: Final = frozenset({"/healthz", "/readyz", "/metrics", "/sf"})
_PATHS_OF_NODES: Final = ("/nodes/", "/images/", "/operations")
_CONSOLES: Final = ("/console", "/consoledata")
_RELEASE: Final = "fleet.release_place"
_REFUSAL: Final = "the API has too many requests and did nothing with this one; send fewer at once, and try again"

_log = get_logger(__name__)


class _Read(NamedTuple):
    namespace: str
    counts_until: float


class OverloadGuard:
    """Middleware. `is_behind` tells whether work is queueing for threads."""

    def __init__(self, app: ASGIApp, is_behind: Callable[[], bool]) -> None:
        self._app = app
        self._is_behind = is_behind
        self._held: Counter[str] = Counter()  # by namespace
        self._held_by_address: Counter[str] = Counter()  # of requests without a valid token
        self._limited: set[tuple[object, ...]] = set()  # the keys and grants that pay as `SYSTEM_LIMITED`
        self._free = PLACES
        self._reads: dict[int, _Read] = {}  # those that run, by the id of their scope
        self._first_of_namespace = LimitPerKey(1)
        self._turn = asyncio.Lock()
        self._waiting = 0
        self._quiet_until = 0.0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        namespace = self._payer(scope)
        if namespace is None:
            await self._app(scope, receive, send)
            return
        address = client_address(HTTPConnection(scope)) if namespace == ANONYMOUS else None
        if not self._has_place(namespace, address):
            await self._refuse(scope, receive, send)
            return

        def release() -> None:
            del scope[_RELEASE]
            self._free += 1
            self._reads.pop(id(scope), None)
            _count_down(self._held, namespace)
            if address is not None:
                _count_down(self._held_by_address, address)

        async def releasing_send(message: Message) -> None:
            release_place(scope)
            await send(message)

        self._free -= 1
        self._held[namespace] += 1
        if address is not None:
            self._held_by_address[address] += 1
        scope[_RELEASE] = release
        try:
            is_read = _counts_as_read(scope, namespace)
            must_wait = self._waiting > 0 or (is_read and self._reads_enough(namespace)) or self._is_behind()
            if must_wait and not await self._wait_for_turn(namespace, is_read=is_read):
                await self._refuse(scope, receive, releasing_send)
                return
            if is_read:
                self._reads[id(scope)] = _Read(namespace, time.monotonic() + READ_SECONDS_MAX)
            await self._app(scope, receive, releasing_send)
        finally:
            release_place(scope)

    def _payer(self, scope: Scope) -> str | None:
        """Return the namespace whose places the request takes, or None if it needs none. This grants no access."""
        if scope["type"] != "http" or scope["path"] in _UNGUARDED_PATHS:
            return None
        header = next((value for name, value in scope["headers"] if name == b"authorization"), b"")
        token = header.decode("latin-1").partition(" ")[2]
        if token.startswith(NODE_TOKEN_PREFIX) and scope["path"].startswith(_PATHS_OF_NODES):
            return None
        authenticator = scope["app"].state.authenticator
        claims = cached_claims(token, authenticator.secret) if len(token) <= TOKEN_CHARACTERS_MAX else None
        if claims is None or claims["exp"] <= authenticator.last_time:
            return ANONYMOUS
        if claims["ns"] != SYSTEM:
            return str(claims["ns"])
        # A token says nothing about rights, and the guard cannot wait for the database. So it remembers earlier checks.
        holder = (claims.get("key"), claims.get("made"), claims.get("grant"))
        caller = authenticator.cached(token)
        if caller is not None and not caller.may(Permission.EXCEED_LIMITS):
            if len(self._limited) >= LIMITED_KEPT_MAX:
                self._limited.clear()
            self._limited.add(holder)
        return SYSTEM_LIMITED if holder in self._limited else SYSTEM

    def _has_place(self, namespace: str, address: str | None) -> bool:
        """Without a token, addresses share their places as namespaces do, so that one cannot stop all logins."""
        held = self._held[namespace]
        if namespace in {SYSTEM, ANONYMOUS} and held < PLACES_RESERVED:
            return True
        held_by_address = 0 if address is None else self._held_by_address[address]
        return held_by_address < self._free - held

    def _reads_enough(self, namespace: str) -> bool:
        now = time.monotonic()
        running = [read for read in self._reads.values() if read.namespace == namespace and now < read.counts_until]
        return len(running) >= READS_AT_ONCE

    async def _wait_for_turn(self, namespace: str, *, is_read: bool) -> bool:
        """False: it did not come in time. Only one request of each namespace waits for the lock, so they take turns.

        The lock changes hands at most once in a round of the event loop. That keeps the rounds short for the nodes.
        """
        self._waiting += 1
        try:
            with move_on_after(WAIT_SECONDS_MAX) as limit:
                async with self._first_of_namespace.hold(namespace):
                    while is_read and self._reads_enough(namespace):  # noqa: ASYNC110 - time alone may end it
                        await asyncio.sleep(POLL_SECONDS)
                    if self._held[namespace] > FLOOD_PLACES:
                        await self._pause_flood()
                    async with self._turn:
                        await self._wait_while_behind(_turn_seconds())
            return not limit.cancelled_caught
        finally:
            self._waiting -= 1

    async def _pause_flood(self) -> None:
        deadline = time.monotonic() + FLOOD_PAUSE_SECONDS_MAX
        while time.monotonic() < deadline:
            if not self._is_behind() and not await _loop_is_slow():
                return
            await asyncio.sleep(POLL_SECONDS)

    async def _wait_while_behind(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while self._is_behind() and time.monotonic() < deadline:  # noqa: ASYNC110 - no event
            await asyncio.sleep(POLL_SECONDS)

    async def _refuse(self, scope: Scope, receive: Receive, send: Send) -> None:
        now = time.monotonic()
        if now >= self._quiet_until:
            self._quiet_until = now + LOG_EVERY_SECONDS
            _log.warning("api.overloaded", requests_by_namespace=dict(self._held.most_common(5)))
        await problem("overloaded", _REFUSAL)(scope, receive, send)


def _counts_as_read(scope: Scope, namespace: str) -> bool:
    """The namespace's other requests queue behind its reads, so those that may only wait must not count.

    A console waits for its node, and has limits of its own. Without a token, a slow body would hold up all logins.
    """
    return scope["method"] == "GET" and namespace != ANONYMOUS and not scope["path"].endswith(_CONSOLES)


def _count_down(counts: Counter[str], key: str) -> None:
    counts[key] -= 1
    if counts[key] == 0:
        del counts[key]


async def _loop_is_slow() -> bool:
    """Time one round of the event loop. A node's call needs several, even if its threads have nothing else to do."""
    began = time.monotonic()
    await asyncio.sleep(0)
    return time.monotonic() - began > ROUND_SECONDS_MAX


def _turn_seconds() -> float:
    is_busy = current_default_thread_limiter().borrowed_tokens >= BUSY_THREADS
    return BUSY_TURN_SECONDS_MAX if is_busy else TURN_SECONDS_MAX


def release_place(scope: Scope) -> None:
    """Stop counting a request as load. It is safe to repeat."""
    if release := scope.get(_RELEASE):
        release()
