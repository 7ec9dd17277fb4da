"""The heartbeat of a worker, on the real clock."""

import queue
import time
from unittest.mock import Mock

from fleet.agent.engine.attempt import BEATS_PER_LEASE, Heartbeat

PERIOD_SECONDS = 0.2


class Control:
    def __init__(self) -> None:
        self.renewals = queue.Queue()

    def call(self, _renew, leased, _seconds) -> None:
        self.renewals.put((leased.uuid, time.monotonic()))


def test_each_lease_is_renewed_a_period_after_it_began_or_was_renewed() -> None:
    control = Control()
    heartbeat = Heartbeat(control, seconds=PERIOD_SECONDS * BEATS_PER_LEASE)
    times = {"early": [time.monotonic()]}

    with heartbeat, heartbeat.holding(Mock(uuid="early")):
        time.sleep(0.75 * PERIOD_SECONDS)  # a shared timer would renew the next lease almost at once
        times["late"] = [time.monotonic()]
        with heartbeat.holding(Mock(uuid="late")):
            while min(map(len, times.values())) < 3:
                uuid, renewed_at = control.renewals.get(timeout=30)
                assert renewed_at - times[uuid][-1] >= PERIOD_SECONDS
                times[uuid].append(renewed_at)

    assert heartbeat.held == {}
