import asyncio
import threading

import pytest

from fleet.api.lane_threads import THREADS, LaneThreads
from fleet.services.base.calls import NodeCallLane

WAIT_SECONDS = 30


def test_queued_calls_run_while_the_event_loop_is_held_up() -> None:
    count = 3 * THREADS[NodeCallLane.NORMAL]
    finished = threading.Semaphore(0)

    async def queue_calls_and_block() -> bool:
        threads = LaneThreads()
        calls = [asyncio.create_task(threads.run(NodeCallLane.NORMAL, finished.release)) for _ in range(count)]
        await asyncio.sleep(0)
        have_all_run = all(finished.acquire(timeout=WAIT_SECONDS) for _ in range(count))
        await asyncio.gather(*calls)
        return have_all_run

    assert asyncio.run(queue_calls_and_block())


@pytest.mark.parametrize(
    ("lane", "is_urgent"),
    [
        (NodeCallLane.HEARTBEAT, True),
        (NodeCallLane.NORMAL, True),
        (NodeCallLane.SLOW, False),
        (NodeCallLane.POLL, False),
    ],
)
def test_only_a_queue_of_urgent_calls_makes_tenants_wait(lane: NodeCallLane, is_urgent: bool) -> None:
    finish = threading.Event()

    async def behind_after_each_call() -> list[bool]:
        threads = LaneThreads()
        calls = []
        is_behind = []
        for _ in range(2 * THREADS[lane] + 1):
            calls.append(asyncio.create_task(threads.run(lane, lambda: finish.wait(WAIT_SECONDS))))
            await asyncio.sleep(0)
            is_behind.append(threads.is_behind())
        finish.set()
        await asyncio.gather(*calls)
        assert not threads.is_behind()
        return is_behind

    assert asyncio.run(behind_after_each_call()) == [False] * 2 * THREADS[lane] + [is_urgent]
