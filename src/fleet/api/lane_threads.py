"""The threads that run the calls of nodes. Tenants' requests use others, so they cannot make a lease expire."""

import asyncio
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from fleet.services.base.calls import NodeCallLane

THREADS: Final = {
    NodeCallLane.HEARTBEAT: 2,
    NodeCallLane.NORMAL: 4,
    NodeCallLane.SLOW: 2,
    NodeCallLane.POLL: 2,
    NodeCallLane.STORE: 2,
}
"""Each has a database connection."""
URGENT: Final = (NodeCallLane.HEARTBEAT, NodeCallLane.NORMAL)
"""A queue in the other lanes does not mean that time is short."""


class LaneThreads:
    """A thread takes its next call by itself.

    With anyio's limiter, the event loop hands each call over. A lane then manages one call for each thread in a round
    of the loop, and a flood of requests makes those rounds long.
    """

    def __init__(self) -> None:
        self._pools = {lane: ThreadPoolExecutor(threads, f"calls-{lane.name}") for lane, threads in THREADS.items()}
        self._unanswered: Counter[NodeCallLane] = Counter()

    async def run(self, lane: NodeCallLane, call: Callable[[], bytes]) -> bytes:
        self._unanswered[lane] += 1
        try:
            return await asyncio.wrap_future(self._pools[lane].submit(call))
        finally:
            self._unanswered[lane] -= 1

    def is_behind(self) -> bool:
        """Whether an urgent lane has more calls waiting than it runs at once."""
        return any(self._unanswered[lane] > 2 * THREADS[lane] for lane in URGENT)
