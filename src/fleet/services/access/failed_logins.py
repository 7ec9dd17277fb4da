"""Rate limits for failed authentication, and for the steps of sign-ins (docs/adr/0015).

Limits count by client address, so an attacker elsewhere cannot lock a namespace out. A window starts with its first
failure, and a success does not reset it. Attempts are checked before and counted after the key is verified, so
concurrent attempts can overshoot. The counters are in Redis, or in the process's memory while Redis is unavailable.
"""

import ipaddress
import math
import time
from collections.abc import Callable
from typing import Final, Literal, NamedTuple, TypeVar

import redis
from limits.storage import MemoryStorage, RedisStorage, Storage

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import Actor
from fleet.model.errors import FleetError, RateLimited
from fleet.model.request import is_name
from fleet.telemetry import get_logger

WINDOW_SECONDS: Final = 60
PAIR_MAX: Final = 10
ADDRESS_MAX: Final = 50
TOKENS_MAX: Final = 100
SIGN_IN_STEPS_MAX: Final = 120  # a sign-in has two, and each costs requests to the identity provider
SIGN_IN_PAGES_MAX: Final = 600
REDIS_SECONDS: Final = 0.25
REDIS_PAUSE_SECONDS: Final = 5.0
BLOCKS_CACHED_MAX: Final = 10_000
TIMELINE: Final = "authentication"
MESSAGE: Final = "too many failed authentications"
BUDGETS: Final = {
    "logins_to_one_namespace": (PAIR_MAX, "too many failed logins to this namespace from this address"),
    "logins": (ADDRESS_MAX, "too many failed logins from this address"),
    "tokens": (TOKENS_MAX, "too many tokens from this address were not valid"),
    "sign_in_steps": (SIGN_IN_STEPS_MAX, "too many sign-ins from this address"),
    "sign_in_pages": (SIGN_IN_PAGES_MAX, "too many requests for the sign-in page from this address"),
}

T = TypeVar("T")
_log = get_logger(__name__)


class FailureCounter(NamedTuple):
    budget: str
    address: str
    namespace: str = ""

    @property
    def limit(self) -> int:
        return BUDGETS[self.budget][0]


class FailedLogins:
    """Raises RateLimited above a limit. Calls `on_limit` once per window in which a limit is reached."""

    def __init__(
        self,
        shared: redis.Redis | None,
        on_limit: Callable[[FailureCounter], None],
        wall_clock: Callable[[], float],
        elapsed: Callable[[], float] = time.monotonic,
    ) -> None:
        self._wall_clock = wall_clock  # `limits` reports a remaining time as a moment on this host's clock
        self._memory = MemoryStorage()
        self._shared: Storage = self._memory
        if shared is not None:
            pool = shared.connection_pool
            self._shared = RedisStorage("redis://", connection_pool=pool, key_prefix="fleet:failed-logins")
        self._on_limit = on_limit
        self._elapsed = elapsed
        self._retry_redis_at = -math.inf
        self._blocked_until: dict[FailureCounter, float] = {}

    def refuse_known(self, address: str, namespace: str) -> None:
        """Like `refuse`, but uses only this process's cache and never waits."""
        for counter in _login_counters(address, namespace):
            self._check_cached(counter)

    def refuse(self, address: str, namespace: str) -> None:
        for counter in _login_counters(address, namespace):
            self._check(counter)

    def login_failed(self, address: str, namespace: str) -> None:
        for counter in _login_counters(address, namespace):
            self._count(counter)

    def token_failed(self, address: str) -> None:
        counter = FailureCounter("tokens", grouped(address))
        self._check(counter)
        self._count(counter)

    def count_request(self, budget: Literal["sign_in_steps", "sign_in_pages"], address: str) -> None:
        """These are no failures, so their limits cause no event."""
        counter = FailureCounter(budget, grouped(address))
        self._check(counter)
        self._increment(counter)

    def _check_cached(self, counter: FailureCounter) -> None:
        until = self._blocked_until.get(counter)
        if until is not None and (wait := math.ceil(until - self._elapsed())) > 0:
            detail = f"{BUDGETS[counter.budget][1]}; try again in {wait} seconds"
            raise RateLimited(detail, retry_after_seconds=wait, budget=counter.budget)

    def _check(self, counter: FailureCounter) -> None:
        self._check_cached(counter)
        key = "/".join(counter)
        ends_at = self._with_fallback(lambda store: store.get_expiry(key) if store.get(key) >= counter.limit else None)
        if ends_at is not None:
            if len(self._blocked_until) >= BLOCKS_CACHED_MAX:
                self._blocked_until.clear()
            self._blocked_until[counter] = self._elapsed() + min(WINDOW_SECONDS, max(1.0, ends_at - self._wall_clock()))
            self._check_cached(counter)

    def _count(self, counter: FailureCounter) -> None:
        if self._increment(counter) == counter.limit:
            self._on_limit(counter)

    def _increment(self, counter: FailureCounter) -> int:
        return self._with_fallback(lambda store: store.incr("/".join(counter), WINDOW_SECONDS))

    def _with_fallback(self, operation: Callable[[Storage], T]) -> T:
        if self._elapsed() >= self._retry_redis_at:
            try:
                return operation(self._shared)
            except (redis.RedisError, OSError) as error:
                self._retry_redis_at = self._elapsed() + REDIS_PAUSE_SECONDS
                _log.warning("auth.limits_in_memory", reason=type(error).__name__, again_in_seconds=REDIS_PAUSE_SECONDS)
        return operation(self._memory)


def _login_counters(address: str, namespace: str) -> tuple[FailureCounter, FailureCounter]:
    name = namespace if is_name(namespace) else ""  # invalid names share one counter
    return FailureCounter("logins_to_one_namespace", grouped(address), name), FailureCounter("logins", grouped(address))


def grouped(address: str) -> str:
    """Return an IPv4 address, or the /64 of an IPv6 address, since one client controls all of it."""
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return "unknown"
    if isinstance(parsed, ipaddress.IPv6Address):
        return str(parsed.ipv4_mapped or ipaddress.ip_network((parsed, 64), strict=False))
    return str(parsed)


def record_limit(db: Database, counter: FailureCounter) -> None:
    """Record an event on the namespace if it exists, else on the cluster. Both cases take the same time."""
    budget, address, namespace = counter
    figures = {"failures": counter.limit, "window_seconds": WINDOW_SECONDS}
    _log.warning("auth.limit_reached", budget=budget, address=address, **figures)
    payload = {"budget": budget, "namespace": namespace, **figures}
    try:
        target = ("namespace", namespace) if namespaces.get(db, namespace) else ("cluster", TIMELINE)
        db.unit(lambda conn: events.record(conn, *target, MESSAGE, payload, "warning", by=Actor(f"address:{address}")))
    except FleetError as error:
        _log.warning("auth.burst_not_recorded", reason=error.detail)
