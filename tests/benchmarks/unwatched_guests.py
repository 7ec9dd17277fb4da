"""What a real guest costs while its screen is closed, beside the peer: its create, and its QEMU while it idles.

Each release has a site of its own with one libvirt node. The guest is a boot sector that halts, so nothing of its own
work hides the cost of a display. `whole_creates.py` has the processor time of a create on the control plane.
"""

from __future__ import annotations

import ctypes
import statistics
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime

import psutil

from tests.benchmarks import guests
from tests.benchmarks.figures import Figure
from tests.benchmarks.idle_node import BODY, GUESTS, SiteWithNode, site_with_guests
from tests.benchmarks.peer import by_round, costs_and_ratio, in_rotation
from tests.servers import wait_until
from tests.support.programs.releases import Release

CREATES_PER_ROUND = 4
SETTLE_SECONDS = 5  # the firmware ends, and a display without viewers slows its refresh
IDLE_SECONDS_PER_ROUND = 12
POLL_SECONDS = 0.25  # the ledger has the time of the end, and each answer costs time that the guest needs
OPERATION_SECONDS_MAX = 120


def measure(releases: Sequence[Release], rounds: int) -> list[Figure]:
    packages = guests.host_packages()
    if packages is None:
        return []
    with ExitStack() as stack:
        nodes = {release.name: stack.enter_context(site_with_guests(release, packages)) for release in releases}
        idle = _idle_costs(nodes, rounds)
        creates = _create_times(nodes, rounds)
    return [
        *costs_and_ratio("real guest, from the request until it runs", creates, "ms"),
        *costs_and_ratio("idle guest without a viewer, processor time", idle, "ms/min"),
    ]


def _idle_costs(nodes: Mapping[str, SiteWithNode], rounds: int) -> dict[str, list[float]]:
    """The guests of all releases idle at the same time, so a drift of the machine's speed reaches all alike."""
    clocks = {name: _qemu_clocks(node) for name, node in nodes.items()}

    def spent_ms() -> dict[str, float]:
        return {name: 1000 * statistics.mean(map(time.clock_gettime, own)) for name, own in clocks.items()}

    time.sleep(SETTLE_SECONDS)
    costs = defaultdict(list)
    for _ in range(rounds):
        before = spent_ms()
        began = time.monotonic()
        time.sleep(IDLE_SECONDS_PER_ROUND)
        minutes = (time.monotonic() - began) / 60
        for name, total_ms in spent_ms().items():
            costs[name].append((total_ms - before[name]) / minutes)
    return costs


def _qemu_clocks(node: SiteWithNode) -> list[int]:
    """Return the CPU-time clock of each QEMU. `/proc` counts in ticks of 10 ms, and a round uses only a few."""
    children = psutil.Process(node.host.pids()["init"]).children()
    clocks = []
    for process in children:
        if process.name().startswith("qemu-system"):
            clock = ctypes.c_int()
            assert ctypes.CDLL(None).clock_getcpuclockid(process.pid, ctypes.byref(clock)) == 0
            clocks.append(clock.value)
    assert len(clocks) == GUESTS, children
    return clocks


def _create_times(nodes: Mapping[str, SiteWithNode], rounds: int) -> dict[str, list[float]]:
    turns = defaultdict(list)
    for name in in_rotation(list(nodes), rounds * CREATES_PER_ROUND):
        node = nodes[name]
        began = time.time()
        created = node.admin.request("POST", "/instances", BODY)
        turns[name].append(1000 * (_ended_at(node, created["operation_id"]) - began))
        _ended_at(node, node.admin.request("DELETE", f"/instances/{created['uuid']}")["operation_id"])
    return {name: list(map(statistics.median, by_round(times, CREATES_PER_ROUND))) for name, times in turns.items()}


def _ended_at(node: SiteWithNode, operation_id: str) -> float:
    path = f"/operations/{operation_id}"
    wait_until(
        lambda: node.admin.get(path)["finished_at"], seconds=OPERATION_SECONDS_MAX, what=path, poll_seconds=POLL_SECONDS
    )
    operation = node.admin.get(path)
    assert operation["state"] == "done", operation
    return datetime.fromisoformat(operation["finished_at"]).timestamp()
