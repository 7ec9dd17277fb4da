"""The daemons of many nodes as threads of one process: `imitated_nodes.py worker,resources RAMP_SECONDS CONFIG…`.

Each thread runs a daemon's own `main`, with its own settings, token and connections, so what it sends and when is the
release's doing. Only the machine and libvirt are stand-ins.
"""

import dataclasses
import importlib.metadata
import os
import random
import resource
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from functools import cache
from pathlib import Path
from unittest import mock

import daemons  # noqa: F401 - it prepares the process before fleet is imported
from fleet.hypervisor.simulated import driver as simulated
from fleet.measure.facts import CpuCounts, FilesystemFacts, MemoryFacts
from fleet.model.domains.domain import Domain
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.nodes.abilities import Abilities
from fleet.model.nodes.load import GuestCounters


class Machine:
    """64 threads, 256 GiB and 4 TB. Its figures vary, because no two samples of a real machine are equal."""

    monotonic = staticmethod(time.monotonic)

    def cpu_counts(self) -> CpuCounts:
        return CpuCounts(64, 32)

    def hybrid_cpus(self) -> None:
        return None

    def load(self) -> tuple[float, ...]:
        return tuple(round(random.uniform(3, 5), 2) for _ in range(3))

    def memory(self) -> MemoryFacts:
        return MemoryFacts(256 * 1024**3, int(random.uniform(170, 175) * 1024**3))

    def swap_bytes(self) -> int:
        return 8 * 1024**3

    def ksm_saved_bytes(self) -> int:
        return 0

    def filesystem(self, _path: str) -> FilesystemFacts:
        return FilesystemFacts("disk", 4000 * 1024**3, int(random.uniform(3590, 3600) * 1024**3))

    def is_spindle(self, disk: str) -> bool:
        return True

    def disk_busy_ms(self) -> dict[str, int]:
        return {"disk": int(10 * time.monotonic())}


class Libvirt(simulated.SimulatedHypervisor):
    """Simulated domains with what only libvirt reports: abilities, resident memory and addresses. It cannot migrate."""

    def __init__(self, node: str, **options) -> None:
        folder = options["pools"]["default"].folder
        (folder / "simulated-domains").mkdir(exist_ok=True)
        super().__init__(folder / "simulated-domains" / f"{node}.json")

    def abilities(self) -> Abilities:
        return Abilities(
            version="libvirt 9.0.0, QEMU 7.2.0",
            networks=("default",),
            machines=tuple(f"pc-q35-{major}.{minor}" for major in range(2, 8) for minor in range(3)),
            cpu_models=tuple(f"model-{number}" for number in range(30)),
        )

    def watch(self, _changed: Callable[[], None]) -> bool:
        return True

    def domains(self) -> Sequence[Domain]:
        return [
            dataclasses.replace(domain, rss_kb=int(random.uniform(0.8, 0.9) * domain.memory_mb * 1024))
            for domain in super().domains()
        ]

    def counters(self) -> dict[str, GuestCounters]:
        """Each grows unevenly, so that every sample has other rates."""

        def counted(per_second: float) -> dict[str, int]:
            return {"device": int(per_second * (time.monotonic() + random.uniform(0, 9)))}

        rates = (2e8, 4e6, 3e4, 2e5, 5e4, 5e4)
        return {domain.uuid: GuestCounters(1, *map(counted, rates)) for domain in super().domains()}

    def guest(self, _uuid: str) -> GuestInfo:
        return GuestInfo(machine="pc-q35-7.2", addresses=("192.0.2.1",))


def parse_domains_once() -> None:
    """The simulated driver parses its whole file in each call, which would be most of an idle node's work."""
    parsed = {}
    read = simulated.read_state

    def read_if_changed(path: Path):
        with suppress(FileNotFoundError):
            content = path.read_bytes()
            known_content, state = parsed.get(path, (None, None))
            if content != known_content:
                state = read(path)
                if path.read_bytes() != content:
                    return state
                parsed[path] = (content, state)
            return type(state)(*(copy(getattr(state, field.name)) for field in dataclasses.fields(state)))
        return read(path)

    mock.patch.object(simulated, "read_state", read_if_changed).start()


def do_nothing(*_arguments: object) -> None:
    pass


def run(daemon: Callable[[list[str]], int], config: str) -> None:
    """A daemon that ends takes the process with it, so that no measurement misses a node unnoticed."""
    try:
        daemon(["--config", config])
    finally:
        os._exit(1)


def main(names: str, ramp_seconds: str, *configs: str) -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # A thread that waits for the interpreter wakes up at this interval. With hundreds of them, that alone takes a core.
    sys.setswitchinterval(0.05)
    mock.patch("fleet.measure.ThisMachine", Machine).start()
    mock.patch("fleet.agent.node.sampler.write_and_read_back", do_nothing).start()
    mock.patch("fleet.hypervisor.libvirt.driver.LibvirtHypervisor", Libvirt).start()
    mock.patch("signal.signal", do_nothing).start()  # only the main thread may call it
    mock.patch("importlib.metadata.version", cache(importlib.metadata.version)).start()  # redis-py asks for each client
    parse_domains_once()
    mains = [importlib.import_module(f"daemons.{name}").main for name in names.split(",")]
    began = time.monotonic()
    for number, config in enumerate(configs):
        time.sleep(max(0, began + float(ramp_seconds) * number / len(configs) - time.monotonic()))
        for daemon in mains:
            threading.Thread(target=run, args=(daemon, config), daemon=True).start()
    signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
