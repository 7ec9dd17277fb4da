"""What 1,000 idle libvirt nodes with 20 guests each cost the API, the database and Redis.

The ledger has all of them, and the reconciler runs. A quarter of the nodes run the release's own daemons, because the
daemons of all would take both cores of a small machine. The cost is measured before they start and while they run, and
only the difference is scaled to 1,000 nodes.

Daemons cannot pause for another release's turn, so the releases run at the same time, each on its own servers. The
figure is the mean of the whole window: a median of rounds would drop work that comes once in three minutes.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import NamedTuple

from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, PEER, against_peer, sites_with_fleets
from tests.benchmarks.stage import ProcessorTime
from tests.servers import wait_until
from tests.support.programs.releases import Release
from tests.support.scale import large_fleet
from tests.support.scale.production_site import START_SECONDS_MAX, ProductionSite

NODES = 1000
SETTLE_SECONDS = 3  # for the first calls of the last nodes
IDLE_SECONDS = 6  # an API reads new samples once in this time
IDLE_CORES_MAX = 0.06
SILENT_SECONDS = 3600  # nodes without daemons stay active for this long


class Schedule(NamedTuple):
    running_nodes: int
    background_seconds: float  # the longest period of the API's and the reconciler's frequent work
    ramp_seconds: float
    rounds: int
    round_seconds: float  # all rounds together last for the longest period of a node's calls


WHOLE = Schedule(running_nodes=250, background_seconds=60, ramp_seconds=60, rounds=5, round_seconds=36)
QUICK = Schedule(running_nodes=50, background_seconds=5, ramp_seconds=5, rounds=1, round_seconds=10)

Cores = Mapping[str, float]  # by server


def measure(releases: Sequence[Release], schedule: Schedule) -> list[Figure]:
    with sites_with_fleets(releases, NODES, backend="libvirt") as fleets:
        sites = [site for site, _ in fleets]
        for site, nodes in fleets:
            site.configure_nodes(nodes[: schedule.running_nodes])
            large_fleet.refresh_samples(site, ahead_seconds=SILENT_SECONDS)
            site.start_api()
            site.start_reconciler()
        for site in sites:
            _await_first_pass(site)
        _await_idle(sites)
        backgrounds = _cores(sites, schedule.background_seconds)
        for site, nodes in fleets:
            site.imitate(nodes[: schedule.running_nodes], ramp_seconds=schedule.ramp_seconds)
        time.sleep(schedule.ramp_seconds)
        for site in sites:
            site.await_workers(schedule.running_nodes)
        time.sleep(SETTLE_SECONDS)
        requests_before = [site.requests() for site in sites]
        rounds = [_cores(sites, schedule.round_seconds) for _ in range(schedule.rounds)]
        figures = []
        costs = {}
        for site, before in zip(sites, requests_before, strict=True):
            name = site.release.name
            own_rounds = [of_round[name] for of_round in rounds]
            costs[name] = _cost(name, backgrounds[name], own_rounds, NODES / schedule.running_nodes)
            figures += [costs[name], _calls(site, site.requests() - before, schedule)]
    if PEER in costs:
        name = f"idle fleet of {NODES:,} nodes, processor time"
        figures.append(against_peer(name, costs[FLEET], costs[PEER]))
    return figures


def _await_first_pass(site: ProductionSite) -> None:
    log = site.folder / "log/sf-reconciler.log"
    site.processes.wait_until("the first pass", lambda: "pass complete" in log.read_text(), START_SECONDS_MAX)


def _await_idle(sites: Sequence[ProductionSite]) -> None:
    """Work of the start would count as background, and so lower the nodes' share."""

    def are_idle() -> bool:
        return all(sum(cores.values()) < IDLE_CORES_MAX for cores in _cores(sites, IDLE_SECONDS).values())

    wait_until(are_idle, seconds=START_SECONDS_MAX, what="the servers are idle")


def _cores(sites: Sequence[ProductionSite], seconds: float) -> dict[str, Cores]:
    """Wait, and return what the servers of each release have used meanwhile."""
    clocks = {
        site.release.name: {server: ProcessorTime(processes) for server, processes in site.servers().items()}
        for site in sites
    }
    began = time.monotonic()
    time.sleep(seconds)
    elapsed = time.monotonic() - began
    return {name: {server: clock.seconds() / elapsed for server, clock in own.items()} for name, own in clocks.items()}


def _cost(name: str, background: Cores, rounds: Sequence[Cores], scale: float) -> Figure:
    scaled = [
        {server: base + scale * (cores[server] - base) for server, base in background.items()} for cores in rounds
    ]
    means = {server: sum(cores[server] for cores in scaled) / len(scaled) for server in background}
    shares = ", ".join(f"{server} {100 * cores:.1f}" for server, cores in means.items())
    return Figure(
        name=f"idle fleet of {NODES:,} nodes, share of a core: {name}",
        value=100 * sum(means.values()),
        unit="%",
        detail=f"{shares}; without any node's daemons {100 * sum(background.values()):.1f}",
        rounds=[100 * sum(cores.values()) for cores in scaled],
    )


def _calls(site: ProductionSite, requests: Counter[str], schedule: Schedule) -> Figure:
    """Also checks that the nodes were well, because failing or absent ones would be cheap."""
    assert all(request.endswith(" 200") for request in requests), requests
    assert all(child.poll() is None for child in site.processes.children.values()), "a daemon has ended"
    with closing(site.client()) as admin:
        assert {node["state"] for node in admin.get_all("/nodes")} == {"active"}
    node_minutes = schedule.running_nodes * schedule.rounds * schedule.round_seconds / 60
    name = f"idle fleet, HTTP requests of a node: {site.release.name}"
    return Figure(name=name, value=requests.total() / node_minutes, unit="/min")
