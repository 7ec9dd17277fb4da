"""What one namespace costs the nodes if all the screens that it may open send without pause."""

import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from fleet.agent.console.attach import SESSIONS_OF_NAMESPACE_MAX
from fleet.ledger.nodes import node_registry
from fleet.model.base.units import MIB
from fleet.queue.connection import connect
from fleet.queue.questions import Questions
from fleet.release import RELEASE
from fleet.services.operations.node.attach import SCREENS_OF_NAMESPACE_MAX
from fleet.time_limit import in_thread
from tests.benchmarks import screen_viewers
from tests.benchmarks.figures import Figure
from tests.benchmarks.screen import BLOCK
from tests.provision import REDIS, required
from tests.support.api.console_rig import SECONDS_MAX, console_rig
from tests.support.api.served import As
from tests.support.guests.serial_ports import serving_consoles

SECONDS = 8  # without screens, and again with them
PAUSE_SECONDS = 0.02


def measure() -> list[Figure]:
    """All screens share one API process, and their two workers share this process, which also makes the calls."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        rig = stack.enter_context(console_rig(Path(folder), required(REDIS), "screen"))
        second_id = node_registry.get(rig.db, "silent").node_id
        drivers = {"real": rig.driver, "silent": stack.enter_context(serving_consoles(rig.redis.url(), second_id))}
        tenant = stack.enter_context(rig.api.namespace("greedy"))
        guests = {rig.guest(tenant, name): name for name in drivers for _ in range(SESSIONS_OF_NAMESPACE_MAX)}
        assert len(guests) == SCREENS_OF_NAMESPACE_MAX

        redis = stack.enter_context(connect(rig.redis.url(), blocking=True))
        node = stack.enter_context(As.with_token(rig.api.client(), rig.admin.post("/nodes/real/token").json()["token"]))
        node_id = node_registry.get(rig.db, "real").node_id
        memory_bytes: list[int] = []
        probes = {
            "a node call": lambda: node.post(
                f"/nodes/real/calls/domains.nodes@{RELEASE}", {"node_ids": [node_id]}
            ).raise_for_status(),
            "a ping of the worker": lambda: Questions(redis).ask(node_id, {"ping": True}),
        }

        def note_memory() -> None:
            memory_bytes.append(redis.info("memory")["used_memory"])

        quiet = _time_probes(probes, note_memory)
        quiet_bytes = max(memory_bytes)

        command = [sys.executable, "-m", screen_viewers.__name__]
        viewers = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        urls = [f"ws://127.0.0.1:{rig.api.port}/instances/{uuid}/screen" for uuid in guests]
        print(json.dumps({"urls": urls, "headers": tenant.headers}), file=viewers.stdin, flush=True)
        assert viewers.stdout.readline() == "open\n"
        began = time.monotonic()
        for uuid, name in guests.items():
            in_thread("qemu", partial(_send_until_closed, drivers[name].screens[uuid].get(timeout=SECONDS_MAX)))
        flooded = _time_probes(probes, note_memory)
        flood_seconds = time.monotonic() - began
        received_bytes = int(viewers.communicate(timeout=SECONDS_MAX)[0])

    subject = f"{len(guests)} flooding screens"
    return [
        Figure(name=f"{subject}: bytes to their viewers", value=received_bytes / MIB / flood_seconds, unit="MiB/s"),
        *(_ratio(f"{subject}: {name}, against none", quiet[name], flooded[name]) for name in probes),
        Figure(
            name=f"{subject}: most memory added to Redis", value=(max(memory_bytes) - quiet_bytes) / MIB, unit="MiB"
        ),
    ]


def _send_until_closed(qemu: socket.socket) -> None:
    with qemu, suppress(OSError):
        while True:
            qemu.sendall(BLOCK)


def _time_probes(probes: dict[str, Callable[[], object]], after_round: Callable[[], None]) -> dict[str, list[float]]:
    """Return the milliseconds of each run, by probe."""
    times: dict[str, list[float]] = {name: [] for name in probes}
    deadline = time.monotonic() + SECONDS
    while time.monotonic() < deadline:
        for name, probe in probes.items():
            time.sleep(PAUSE_SECONDS)
            began = time.monotonic()
            probe()
            times[name].append(1000 * (time.monotonic() - began))
        after_round()
    return times


def _ratio(name: str, quiet_ms: list[float], flooded_ms: list[float]) -> Figure:
    def summary(times_ms: list[float]) -> str:
        return f"{statistics.median(times_ms):.1f} ms (p95 {statistics.quantiles(times_ms, n=20)[-1]:.1f})"

    return Figure(
        name=name,
        value=statistics.median(flooded_ms) / statistics.median(quiet_ms),
        unit="times",
        detail=f"medians: {summary(flooded_ms)} against {summary(quiet_ms)}",
    )
