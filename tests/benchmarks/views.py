"""The views of a large fleet: beside the peer at 10,000 nodes, and at 10,000 nodes against 1,000.

The reconciler's duties for the views run between the turns, and are timed too.
"""

import http.client
import json
import ssl
import statistics
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial

import psutil

from fleet.ledger.checks import event_counts
from fleet.ledger.claims import namespace_use
from fleet.ledger.records.control_plane import cluster_config, leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.services.monitoring import (
    exceeded_limits,
    expiring,
    guest_troubles,
    node_troubles,
    overview,
    rule_check,
    verification,
)
from tests.benchmarks import ledger_steps
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, PEER, TURNS_PER_ROUND, against_peer, by_round, in_rotation
from tests.benchmarks.stage import ProcessorTime, token_of
from tests.servers import HOST
from tests.support.api.served import METRICS_TOKEN
from tests.support.ledger import fleet_setup
from tests.support.programs.releases import TODAY, Release
from tests.support.scale import fleet_history, large_fleet
from tests.support.scale.production_site import ProductionSite, production_site

SMALL = 1000
LARGE = 10_000
GROWTH_MAX = 1.5
WORKER_MB_BELOW = 250
MARIADB_OPTIONS = ("--innodb-buffer-pool-size=3G", "--innodb-log-file-size=1G")  # the pool holds the large fleet
CREATES = 200  # before any view, so that the worker has the memory of one that places instances
LEASE_SECONDS = 3600
TENANT = "tenant-1"
# Between two scrapes of deploy/monitoring/prometheus.yml, a quarter of the nodes send a sample.
NEW_SAMPLES = "UPDATE node_metrics SET updated_at = {now} WHERE MOD(node_id, 4) = 0"
OF_EVERY_OVERVIEW = ("/attention", "/instances?limit=8", "/decisions?limit=8")
ADMIN_LISTS = (
    *("/nodes", "/admin/load", "/instances", "/instances?state=deleted", "/instances?state=paused"),
    *("/instances?node=node-00007", "/instances?name=node-00007-guest-1", "/instances?tag=role"),
    *("/operations", "/operations?state=failed", "/operations?node=node-00007", "/decisions"),
    *("/decisions?outcome=refused", "/admin/events", "/nodes/node-00007/events", "/auth/namespaces"),
    *("/snapshots", "/tasks", "/fencings", "/images", "/admin/claims"),
)
TEXT_SEARCH = "search for a rare part of a name"  # no bar: it reads the index of all names
# Who asks, and for what.
PAGES: Mapping[str, tuple[str, Sequence[str]]] = {
    "overview poll": ("admin", ("/admin/overview", "/tasks?state=running&limit=8", *OF_EVERY_OVERVIEW)),
    "overview poll, tenant": ("tenant", ("/auth/namespaces", *OF_EVERY_OVERVIEW)),
    **{path: ("admin", (path,)) for path in ADMIN_LISTS},
    **{f"{path}, tenant": ("tenant", (path,)) for path in ("/instances", "/operations", "/decisions")},
    TEXT_SEARCH: ("admin", ("/instances?search=00007-guest",)),
}
LONGEST_PAGES = [f"{path}?limit=1000" for path in ("/nodes", "/instances", "/operations", "/admin/events")]


@dataclass(frozen=True)
class Viewer:
    """One connection to an API host, so that one worker gets all requests."""

    site: ProductionSite
    connection: http.client.HTTPSConnection
    tokens: Mapping[str, str]
    api: Sequence[psutil.Process]

    def send(self, method: str, path: str, caller: str = "admin", body: object = None) -> bytes:
        token = METRICS_TOKEN if path == "/metrics" else self.tokens[caller]
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = self.connection.getresponse()
        content = response.read()
        assert response.status < http.HTTPStatus.MULTIPLE_CHOICES, (path, content)
        assert b"\nfleet_ledger_up 0" not in content
        return content

    def milliseconds(self, caller: str, paths: Sequence[str]) -> float:
        """Return the processor time of the API host and the database."""
        pids = [self.site.mariadb.pid, *(process.pid for process in self.api)]
        return _milliseconds(pids, lambda: [self.send("GET", path, caller) for path in paths])


def measure(releases: Sequence[Release], rounds: int) -> list[Figure]:
    with ExitStack() as stack:
        sites = {nodes: stack.enter_context(_fleet(TODAY, nodes)) for nodes in (SMALL, LARGE)}
        held = {
            nodes: leases.acquire(site.database, "reconciler", "bench", LEASE_SECONDS) for nodes, site in sites.items()
        }
        _run_duties(sites[SMALL], held[SMALL])
        figures = _run_duties(sites[LARGE], held[LARGE])
        viewers = {nodes: stack.enter_context(_viewer(site)) for nodes, site in sites.items()}
        large = viewers[LARGE]
        for viewer in viewers.values():
            _create_some(viewer)
        before_mb = _largest_mb(large)
        figures += _against_small(viewers, held, rounds)
        compared = {FLEET: large}
        for peer in releases[1:]:
            compared[PEER] = stack.enter_context(_viewer(stack.enter_context(_fleet(peer, LARGE))))
            _create_some(compared[PEER])
        figures += _beside_peer(compared, "/admin/resources", rounds)
        large.milliseconds("admin", ["/metrics", *LONGEST_PAGES])
        name = f"memory of an API worker at {LARGE:,} nodes, after all views"
        detail = f"{before_mb:.0f} MB before any view"
        return [*figures, Figure(name=name, value=_largest_mb(large), unit="MB", below=WORKER_MB_BELOW, detail=detail)]


def metrics(releases: Sequence[Release], rounds: int) -> list[Figure]:
    with ExitStack() as stack:
        sites = [stack.enter_context(_fleet(release, LARGE)) for release in releases]
        for site in sites[1:]:
            ledger_steps.run(site, ledger_steps.count_events)
        # Today's `fleet_condition` reads the reconciler's summaries.
        lease = leases.acquire(sites[0].database, "reconciler", "bench", LEASE_SECONDS)
        _run_duties(sites[0], lease)
        viewers = {site.release.name: stack.enter_context(_viewer(site)) for site in sites}
        return _beside_peer(viewers, "/metrics", rounds, partial(_renew_sums, sites[0], lease))


def _create_some(viewer: Viewer) -> None:
    for _ in range(CREATES):
        viewer.send("POST", "/instances", body=large_fleet.GUEST)


def _against_small(viewers: Mapping[int, Viewer], held: Mapping[int, leases.LeaderLease], rounds: int) -> list[Figure]:
    costs: dict[tuple[str, int], list[float]] = defaultdict(list)
    for _ in range(rounds):
        for name, (caller, paths) in PAGES.items():
            turns = defaultdict(list)
            for nodes in in_rotation(list(viewers), TURNS_PER_ROUND):
                _renew_sums(viewers[nodes].site, held[nodes])
                turns[nodes].append(viewers[nodes].milliseconds(caller, paths))
            for nodes, own in turns.items():
                costs[name, nodes].append(statistics.median(own))
    figures = []
    for name in PAGES:
        small_ms = statistics.median(costs[name, SMALL])
        large_ms = statistics.median(costs[name, LARGE])
        figure = Figure(
            name=f"{name}: {LARGE:,} / {SMALL:,} nodes",
            value=large_ms / small_ms,
            unit="",
            at_most=None if name == TEXT_SEARCH else GROWTH_MAX,
            detail=f"{large_ms:.1f} and {small_ms:.1f} ms",
        )
        figures.append(figure)
    return figures


def _renew_sums(site: ProductionSite, lease: leases.LeaderLease) -> None:
    """At the reconciler's intervals."""
    db = site.database
    if summaries.get(db, Subject.NODES).age_seconds > overview.RENEW_SECONDS:
        overview.store_sums(db, lease)
        node_troubles.store(db, lease)
        expiring.store(db, lease)
    if summaries.get(db, Subject.NAMESPACE_USE).age_seconds > namespace_use.RENEW_SECONDS:
        namespace_use.store_large(db, lease)
    if summaries.get(db, Subject.GUEST_TROUBLES).age_seconds > guest_troubles.RENEW_SECONDS_MAX:
        guest_troubles.store(db, lease)


def _beside_peer(
    viewers: Mapping[str, Viewer], path: str, rounds: int, before_turn: Callable[[], None] = lambda: None
) -> list[Figure]:
    for viewer in viewers.values():
        large_fleet.refresh_samples(viewer.site, ahead_seconds=900)  # the fleets were built one after the other
        viewer.send("GET", path)  # warms up
    turns = defaultdict(list)
    for name in in_rotation(list(viewers), rounds * TURNS_PER_ROUND):
        before_turn()
        fleet_setup.execute(viewers[name].site.database, NEW_SAMPLES)
        turns[name].append(viewers[name].milliseconds("admin", [path]))
    costs = {}
    for name, own in turns.items():
        medians = [statistics.median(of_round) for of_round in by_round(own)]
        title = f"{path} at {LARGE:,} nodes, {name}"
        costs[name] = Figure(name=title, value=statistics.median(medians), unit="ms", rounds=medians)
    figures = list(costs.values())
    if PEER in costs:
        figures.append(against_peer(path, costs[FLEET], costs[PEER]))
    return figures


def _run_duties(site: ProductionSite, lease: leases.LeaderLease) -> list[Figure]:
    """Store the reconciler's summaries, and return what each has cost this process and the database."""
    db = site.database
    while event_counts.advance_stored(db, lease):
        pass
    duties = {
        "sums of the overview": partial(overview.store_sums, db, lease),
        "nodes that need attention": partial(node_troubles.store, db, lease),
        "expiries": partial(expiring.store, db, lease),
        "halted guests": partial(guest_troubles.store, db, lease),
        "exceeded limits": partial(exceeded_limits.store, db, lease),
        "sums of the namespaces": partial(namespace_use.store_large, db, lease),
        "count of broken rules": partial(rule_check.store_count, db, lease, cluster_config.load(db)),
        "verification": partial(verification.store_if_due, db, lease, 0),
    }
    pids = [site.mariadb.pid, psutil.Process().pid]
    figures = [
        Figure(name=f"reconciler at {LARGE:,} nodes, {name}", value=_milliseconds(pids, duty), unit="ms")
        for name, duty in duties.items()
    ]
    assert verification.last(db).body["count"] == 0, verification.last(db)
    return figures


@contextmanager
def _fleet(release: Release, nodes: int) -> Iterator[ProductionSite]:
    with production_site(release, mariadb_options=MARIADB_OPTIONS) as site:
        large_fleet.build(site, nodes)
        fleet_history.add(site)
        large_fleet.refresh_samples(site, ahead_seconds=900)
        yield site


@contextmanager
def _viewer(site: ProductionSite) -> Iterator[Viewer]:
    name = site.start_api()
    tokens = {"admin": token_of(site.client()), "tenant": token_of(site.tenant_client(TENANT))}
    master = psutil.Process(site.processes.children[name].pid)
    tls = ssl.create_default_context(cafile=site.certificate)
    with closing(http.client.HTTPSConnection(HOST, site.ports[0], timeout=120, context=tls)) as connection:
        yield Viewer(site, connection, tokens, [master, *master.children(recursive=True)])


def _milliseconds(pids: Sequence[int], work: Callable[[], object]) -> float:
    spent = ProcessorTime([psutil.Process(pid) for pid in pids])
    work()
    return spent.seconds() * 1000


def _largest_mb(viewer: Viewer) -> float:
    return max(process.memory_info().rss for process in viewer.api) / 1_000_000
