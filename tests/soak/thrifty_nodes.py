"""`imitated_nodes.py` for more nodes than two cores could run with all their local timers.

A real daemon wakes up every second to feed its watchdog and to see signals. These wake up less often. What they send
to the API and to Redis, and how often, stays the same.
"""

import sys

from fleet.agent.node import reporter, sampler
from fleet.agent.node.guests import GuestWatcher
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.model.domains.guest_info import GuestInfo
from fleet.queue import questions, quiet_inbox, worker
from tests.support.scale import imitated_nodes


def lengthen_local_timers() -> None:
    worker.TAKE_SECONDS = quiet_inbox.BLOCK_SECONDS + 1
    questions.LISTEN_SECONDS *= questions.PING_AFTER_TURNS
    questions.PING_AFTER_TURNS = 1
    questions.LOST_AFTER_TURNS = 2
    sampler.TURN_SECONDS = sampler.POLL_SECONDS
    sampler.PROBE_SECONDS = 3600
    reporter.LOOK_SECONDS = reporter.REPORT_SECONDS


if __name__ == "__main__":
    lengthen_local_timers()
    SimulatedHypervisor.guest = lambda _driver, _uuid: GuestInfo()  # true without snapshots, and reads no file
    GuestWatcher.expect_change = lambda _watcher: False  # no simulated guest will get an address
    imitated_nodes.main(*sys.argv[1:])
