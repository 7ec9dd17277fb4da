"""The HTTP requests and processor time of an idle libvirt node: real daemons and guests on an embedded host.

It needs almost no processor time, so other benchmarks can run while it counts.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from threading import Event
from typing import NamedTuple

import psutil

from fleet.client import Client
from fleet.trial.embedded_hosts import machine
from tests.benchmarks import direct_guests, guests
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, costs_and_ratio
from tests.benchmarks.stage import ProcessorTime
from tests.hypervisor.conftest import LibvirtHost
from tests.libvirt_node import NETWORKS, NODE
from tests.support.programs.releases import Release
from tests.support.scale.production_site import START_SECONDS_MAX, Node, ProductionSite, production_site

GUESTS = 3
DAEMONS = ("worker", "resources")
CALLS_PER_MINUTE_MAX = 4
BODY = {"image": guests.IMAGE, "cpus": 1, "memory_mb": direct_guests.MEMORY_MB, "disk_gb": 1}


class SiteWithNode(NamedTuple):
    site: ProductionSite
    host: LibvirtHost
    admin: Client


class Schedule(NamedTuple):
    settle_seconds: float  # a worker looks for a new guest's address for a minute
    window_seconds: float  # the longest period of a node's calls


WHOLE = Schedule(settle_seconds=75, window_seconds=180)
QUICK = Schedule(settle_seconds=0, window_seconds=15)


@contextmanager
def counting(releases: Sequence[Release], schedule: Schedule) -> Iterator[Callable[[], list[Figure]]]:
    """Start a node of each release, and count in the background. Yield a function that waits for the figures."""
    packages = guests.host_packages()
    if packages is None:
        yield list
        return
    with ExitStack() as stack:
        nodes = [stack.enter_context(site_with_guests(release, packages)) for release in releases]
        counter = stack.enter_context(ThreadPoolExecutor(1))
        is_abandoned = Event()
        stack.callback(is_abandoned.set)
        yield counter.submit(_count, nodes, schedule, is_abandoned).result


def _count(nodes: Sequence[SiteWithNode], schedule: Schedule, is_abandoned: Event) -> list[Figure]:
    sites = [node.site for node in nodes]
    is_abandoned.wait(schedule.settle_seconds)
    clocks = {node.site.release.name: ProcessorTime(_daemons(node.host)) for node in nodes}
    before = [site.requests() for site in sites]
    began = time.monotonic()
    is_abandoned.wait(schedule.window_seconds)
    minutes = (time.monotonic() - began) / 60
    percents = {name: [100 * clock.seconds() / (60 * minutes)] for name, clock in clocks.items()}
    requests = [site.requests() - earlier for site, earlier in zip(sites, before, strict=True)]
    figures = []
    for site, counted in zip(sites, requests, strict=True):
        assert all(request.endswith(" 200") for request in counted), counted
        with closing(site.client()) as admin:
            assert admin.get(f"/nodes/{NODE}")["state"] == "active"  # a dead node would be quiet too
        is_judged = site.release.name == FLEET and schedule == WHOLE
        figures.append(
            Figure(
                name=f"idle libvirt node with {GUESTS} guests, HTTP requests: {site.release.name}",
                value=counted.total() / minutes,
                unit="/min",
                at_most=CALLS_PER_MINUTE_MAX if is_judged else None,
                detail=f"{counted.total()} in {schedule.window_seconds:g} s",
            )
        )
    name = f"idle libvirt node with {GUESTS} guests, both daemons, share of a core"
    return [*figures, *costs_and_ratio(name, percents, "%")]


def _daemons(host: LibvirtHost) -> list[psutil.Process]:
    modules = {f"daemons.{name}" for name in DAEMONS}
    children = psutil.Process(host.pids()["init"]).children()
    found = [child for child in children if modules.intersection(child.cmdline())]
    assert len(found) == len(DAEMONS), children
    return found


@contextmanager
def site_with_node(release: Release, packages: Path, api_command: Sequence[str] = ()) -> Iterator[SiteWithNode]:
    """The node's files are in the host's folder."""
    with production_site(release) as site, ExitStack() as stack:
        site.start_api(command=api_command)
        site.start_reconciler()
        admin = stack.enter_context(closing(site.client()))
        admin.request("PUT", "/admin/config/CPU_OVERCOMMIT_RATIO", {"value": "unlimited"})
        admin.request("PUT", "/admin/config/SCHEDULER_TARGET_LOAD", {"value": "0"})  # the machine may be busy
        admin.request("POST", "/nodes", {"name": NODE, "backend": "libvirt"})
        node = Node(1, NODE, admin.request("POST", f"/nodes/{NODE}/token")["token"], "libvirt")
        state = site.folder / NODE
        state.mkdir(mode=0o700)
        for name in ("instances", "blobs"):
            (state / name).mkdir()
        own = {
            "INSTANCES_PATH": str(state / "instances"),
            "BLOBS_PATH": str(state / "blobs"),
            "LIBVIRT_URI": machine.uri(NODE),
            "NODE_NETWORKS": NETWORKS,
            "NODE_CPU_RESERVATION_THREADS": "1",
            "NODE_RAM_RESERVATION_GB": "1",
            "NODE_DISK_RESERVATION_GB": "1",
        }
        site.configure_nodes([node], own)
        trust = ("env", f"SSL_CERT_FILE={site.certificate}")
        services = {
            state / f"sf-{name}.log": [*trust, *release.daemon(name), "--config", str(site.node_config(node))]
            for name in DAEMONS
        }
        host = LibvirtHost(packages, state, services)
        stack.callback(host.stop)
        yield SiteWithNode(site, host, admin)


@contextmanager
def site_with_guests(release: Release, packages: Path) -> Iterator[SiteWithNode]:
    """Yield once the node runs `GUESTS` guests."""
    with site_with_node(release, packages) as (site, host, admin):
        guests.register_boot_sector(admin, site.folder)
        for _ in range(GUESTS):
            site.processes.wait_until(
                "the node admits a guest", lambda: admin.send("POST", "/instances", BODY).ok, START_SECONDS_MAX
            )
        site.processes.wait_until(
            "the guests run", lambda: len(admin.get_all("/instances?state=running")) == GUESTS, START_SECONDS_MAX
        )
        yield SiteWithNode(site, host, admin)
