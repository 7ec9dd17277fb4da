"""Real guests through fleet, beside direct libvirt calls on the same embedded host."""

from __future__ import annotations

import json
import statistics
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import psutil

from fleet.client import Client
from fleet.trial.embedded_hosts.packages import fetch
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.benchmarks import direct_guests
from tests.benchmarks.figures import Figure
from tests.benchmarks.stage import ProcessorTime
from tests.libvirt_node import DAEMONS, LibvirtNode, libvirt_node
from tests.provision import UNPACKED
from tests.servers import MariaDBServer
from tests.support.scale.production_site import MARIADB_OPTIONS

IMAGE = "boot-sector"
RATIO_MAX = 1.15
AT_ONCE = 40
AT_ONCE_RATIO_MAX = 1.3
IDLE_SECONDS = 65  # a node publishes every 60 s
SETTLE_SECONDS = 10
GROUP = 5  # guests created in sequence before switching to the other method
DIRECT_SECONDS_MAX = 300
POLL_SECONDS = 0.5

# Prints FLEET-UP on the first serial port and halts.
BOOT_SECTOR = (
    bytes.fromhex("31c0 8ed8 be167c ac 84c0 7406 baf803 ee ebf5 fa f4 ebfd").ljust(0x16) + b"FLEET-UP\r\n\0"
).ljust(510, b"\0") + b"\x55\xaa"


def host_packages() -> Path | None:
    """None, with a printed reason, where this machine can run no host."""
    try:
        return fetch(UNPACKED / "hypervisor", print)
    except CannotRunHosts as reason:
        print(f"  guests are not measured: {reason}")
        return None


def register_boot_sector(admin: Client, folder: Path) -> None:
    image = folder / "boot-sector.raw"
    image.write_bytes(BOOT_SECTOR.ljust(2**20, b"\0"))
    admin.request("POST", "/images", {"name": IMAGE, "path": str(image)})


@contextmanager
def guest_node(**settings: str) -> Iterator[LibvirtNode | None]:
    """A node with the image `boot-sector`; None, with a printed reason, where this machine can run none."""
    packages = host_packages()
    if packages is None:
        yield None
        return
    with (
        MariaDBServer(options=MARIADB_OPTIONS) as server,
        libvirt_node(packages, database_url=server.url(server.create_database()), settings=settings) as node,
    ):
        node.caller.request("PUT", "/admin/config/CPU_OVERCOMMIT_RATIO", {"value": "unlimited"})
        register_boot_sector(node.caller, node.host.state)
        yield node


def idle_daemons(node: LibvirtNode) -> list[Figure]:
    """Measure the resource use of the daemons on an empty node. The bar is in `idle-node`."""
    time.sleep(SETTLE_SECONDS)
    pids = node.host.pids()
    spent = {name: ProcessorTime([psutil.Process(pids[name])]) for name in DAEMONS}
    time.sleep(IDLE_SECONDS)
    percent = {name: 100 * one.seconds() / IDLE_SECONDS for name, one in spent.items()}
    return [
        Figure(
            name="idle libvirt node: both daemons, share of a core",
            value=sum(percent.values()),
            unit="%",
            detail=", ".join(f"{name} {value:.1f} %" for name, value in percent.items()),
        )
    ]


def one_by_one(node: LibvirtNode, rounds: int) -> list[Figure]:
    """The time from the request until a guest runs, beside `define` plus `start`."""
    direct: list[float] = []
    fleet: list[float] = []
    for _ in range(rounds):
        direct += _direct(node, GROUP, "one")
        fleet += [_through_fleet(node, 1) for _ in range(GROUP)]
    alone, whole = (1000 * statistics.median(times) for times in (direct, fleet))
    name = "boot-sector guest"
    return [
        Figure(name=f"floor: {name}, direct define and start, p50", value=alone, unit="ms"),
        Figure(name=f"{name}, from the request until it runs, p50", value=whole, unit="ms"),
        Figure(
            name=f"{name}: as long as direct calls, p50",
            value=whole / alone,
            unit="times",
            below=RATIO_MAX,
            detail=f"fleet adds {whole - alone:.0f} ms",
        ),
    ]


def many_at_once(node: LibvirtNode, rounds: int) -> list[Figure]:
    """Create forty guests concurrently."""
    pairs = [(_direct(node, AT_ONCE, "all")[0], _through_fleet(node, AT_ONCE)) for _ in range(rounds)]
    direct, fleet = (statistics.median(times) for times in zip(*pairs, strict=True))
    name = f"{AT_ONCE} boot-sector guests at once"
    return [
        Figure(name=f"floor: {name}, direct", value=direct, unit="s", rounds=[one for one, _ in pairs]),
        Figure(name=name, value=fleet, unit="s", rounds=[one for _, one in pairs]),
        Figure(name=f"{name}: as long as direct calls", value=fleet / direct, unit="times", below=AT_ONCE_RATIO_MAX),
    ]


def _direct(node: LibvirtNode, count: int, how: str) -> list[float]:
    state = node.host.state
    program = [sys.executable, "-m", direct_guests.__name__, state / "direct", state / "boot-sector.raw", count, how]
    root = Path(__file__).parents[2]
    done = node.host.run(["env", "-C", root, *map(str, program)], timeout=DIRECT_SECONDS_MAX)
    times: list[float] = json.loads(done.stdout)
    return times


def _through_fleet(node: LibvirtNode, count: int) -> float:
    """Return the seconds from the first request until the last guest runs, and delete them."""
    body = {"image": IMAGE, "cpus": 1, "memory_mb": direct_guests.MEMORY_MB, "disk_gb": 1}
    started = time.time()
    made = [node.caller.request("POST", "/instances", body) for _ in range(count)]
    # Poll rarely: responses cost CPU time that the guests need.
    while node.caller.request("GET", "/instances?state=creating&limit=1")["items"]:
        time.sleep(POLL_SECONDS)
    seconds = max(_ended_at(node.finish(instance)) for instance in made) - started
    for deleted in [node.caller.request("DELETE", f"/instances/{instance['uuid']}") for instance in made]:
        node.finish(deleted)
    return seconds


def _ended_at(operation: Mapping[str, Any]) -> float:
    return datetime.fromisoformat(operation["finished_at"]).timestamp()
