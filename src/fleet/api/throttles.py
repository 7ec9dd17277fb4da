"""Keeps the slow or costly reads of one namespace from delaying those of the others."""

import math
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Hashable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from typing import Final, TypeVar

from anyio import CapacityLimiter, Semaphore
from anyio.to_thread import run_sync
from starlette.responses import Response

from fleet.model.access.permissions import Permission
from fleet.model.errors import RateLimited
from fleet.queue.pace import Pace
from fleet.services.access.authentication import Caller

T = TypeVar("T")

EXPLAIN_CPU_SHARE: Final = 0.2
EXPLAIN_BURST_SECONDS: Final = 5.0
CONSOLES_MAX: Final = 128  # the admin may exceed it
CONSOLES_OF_NAMESPACE_MAX: Final = 16
OPENINGS_PER_SECOND: Final = 5
OPENINGS_BURST: Final = 300
SCREEN_REQUESTS_MAX: Final = 30  # in a moving window; each costs an event, and work of QEMU
SCREEN_WINDOW_SECONDS: Final = 10


class CpuThrottle:
    """Runs one explanation, count or dry run at a time, and gives each namespace a token bucket of processor time."""

    def __init__(self, requests: str = "explanations", *, threads: int = 1, counts_only_refusals: bool = False) -> None:
        self._requests = requests  # what a refusal calls them
        self._thread = CapacityLimiter(threads)
        self._counts_only_refusals = counts_only_refusals
        self._refilled_at: dict[str, float] = {}  # by namespace: when its bucket will be full again
        self._turns = LimitPerKey(1)

    async def run(self, namespace: str, work: Callable[[], Response]) -> Response:
        def metered() -> Response:
            now = time.monotonic()
            began = time.thread_time()
            refilled_at = max(now, self._refilled_at.get(namespace, now))
            empty_until = refilled_at - EXPLAIN_BURST_SECONDS / EXPLAIN_CPU_SHARE
            wait = math.ceil(empty_until - now)
            if wait > 0:
                detail = f"this namespace asked for too many {self._requests}; try again in {wait} seconds"
                raise RateLimited(detail, retry_after_seconds=wait)
            is_counted = not self._counts_only_refusals
            try:
                response = work()
                is_counted = is_counted or response.status_code >= 400
                return response
            finally:
                if is_counted:
                    self._refilled_at[namespace] = refilled_at + (time.thread_time() - began) / EXPLAIN_CPU_SHARE

        async with self._turns.hold(namespace):  # so that namespaces take turns at the thread
            return await run_sync(metered, limiter=self._thread)


class LimitPerKey:
    """A semaphore for each key that is in use. Requests wait for it without a thread."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._semaphores: dict[Hashable, Semaphore] = {}
        self._users: Counter[Hashable] = Counter()

    @asynccontextmanager
    async def hold(self, key: Hashable) -> AsyncIterator[None]:
        if key not in self._semaphores:
            self._semaphores[key] = Semaphore(self._limit)
        self._users[key] += 1
        try:
            async with self._semaphores[key]:
                yield
        finally:
            self._users[key] -= 1
            if self._users[key] == 0:
                del self._users[key]
                del self._semaphores[key]


class ConsoleThreads:
    """The threads of console reads. A read of a silent node holds one for five seconds."""

    def __init__(self) -> None:
        self.lookups = LimitPerKey(2)  # by namespace; they use the API's common threads
        self._of_namespace_on_node = LimitPerKey(2)
        self._of_namespace = LimitPerKey(16)
        self._of_node = LimitPerKey(8)
        self._all = CapacityLimiter(128)

    async def run(self, namespace: str, node: str | None, read: Callable[[], T]) -> T:
        async with (
            self._of_namespace_on_node.hold((namespace, node)),
            self._of_namespace.hold(namespace),
            self._of_node.hold(node),
        ):
            return await run_sync(read, limiter=self._all)


class AttachedConsoles:
    """Counts the consoles or the screens of this process. Each holds up to three threads and two Redis connections."""

    def __init__(self, counted: str = "consoles attached", of_namespace_max: int = CONSOLES_OF_NAMESPACE_MAX) -> None:
        self._counted = counted  # what a refusal calls them
        self._of_namespace_max = of_namespace_max
        self._by_namespace: Counter[str] = Counter()

    @contextmanager
    def hold(self, caller: Caller) -> Iterator[None]:
        if self._by_namespace[caller.namespace] >= self._of_namespace_max:
            raise RateLimited(f"the namespace has {self._of_namespace_max} {self._counted}, which is the limit")
        if self._by_namespace.total() >= CONSOLES_MAX and not caller.may(Permission.EXCEED_LIMITS):
            raise RateLimited(f"this API process has {CONSOLES_MAX} {self._counted}, which is the limit")
        self._by_namespace[caller.namespace] += 1
        try:
            yield
        finally:
            self._by_namespace -= Counter([caller.namespace])  # this form removes a count of zero


class OpeningPace:
    """Limits how fast each namespace opens consoles and screens in this process, because each writes two events.

    It delays and never refuses, so no script fails. A refused opening is free, because a waiting browser causes many.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._of_namespace: dict[str, Pace] = {}

    def pause_seconds(self, namespace: str) -> float:
        pace = self._of_namespace.get(namespace)
        return 0.0 if pace is None else pace.spend(0)

    def count(self, namespace: str) -> None:
        if namespace not in self._of_namespace:
            self._of_namespace = {name: pace for name, pace in self._of_namespace.items() if not pace.is_full}
            self._of_namespace[namespace] = Pace(OPENINGS_BURST / OPENINGS_PER_SECOND, self._clock)
        self._of_namespace[namespace].spend(1 / OPENINGS_PER_SECOND)


class ScreenRequests:
    """Limits the screenshots, or the requests to type, of each namespace in this process."""

    def __init__(self, requests: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._requests = requests  # what a refusal calls them
        self._clock = clock
        self._admitted_at: dict[str, deque[float]] = {}  # by namespace: its latest requests, the oldest first
        self._running = AttachedConsoles(f"{requests} in progress")
        self.threads = ConsoleThreads()

    @contextmanager
    def admit(self, caller: Caller) -> Iterator[None]:
        now = self._clock()
        window_start = now - SCREEN_WINDOW_SECONDS
        admitted_at = self._admitted_at.setdefault(caller.namespace, deque(maxlen=SCREEN_REQUESTS_MAX))
        if len(admitted_at) == SCREEN_REQUESTS_MAX and admitted_at[0] > window_start:
            wait = math.ceil(admitted_at[0] - window_start)
            detail = f"this namespace has sent too many {self._requests}; try again in {wait} seconds"
            raise RateLimited(detail, retry_after_seconds=wait)
        admitted_at.append(now)
        with ExitStack() as held:
            try:
                held.enter_context(self._running.hold(caller))
            except RateLimited as limit:
                raise RateLimited(limit.detail, retry_after_seconds=1) from None
            yield
