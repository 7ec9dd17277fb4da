"""Creates from the request until the instance runs, and deletes until it is gone, on the production path.

The ledger has 1,000 nodes with 20 guests each. Eight of them have daemons, and the others are cordoned. Each of the
eight has its own `sf-worker` process with a token and the simulated driver.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from typing import Any, NamedTuple

from fleet.client import Client
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import BODY
from tests.benchmarks.peer import (
    COST_RATIO_MAX,
    CREATE_RATIO_MAX,
    FLEET,
    PEER,
    against_peer,
    by_round,
    costs_and_ratio,
    in_rotation,
    sites_with_fleets,
)
from tests.benchmarks.stage import ProcessorTime
from tests.servers import wait_until
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.programs.releases import TODAY, Release
from tests.support.scale import large_fleet
from tests.support.scale.production_site import Node, ProductionSite, production_site

NODES = 1000
WORKERS = 8
CLIENTS = 8
PER_TURN = 32
TURNS_PER_ROUND = 6
SINGLE_CREATES = 20
PROFILED_TURNS = 10
CALLS_MAX = 3
POLL_SECONDS = 0.005
LAST_ANSWER_SECONDS = 0.02  # the API counts an operation's last call after its commit
OPERATION_SECONDS_MAX = 60
KINDS = ("create", "delete")
UNFINISHED = "SELECT 1 FROM operations WHERE state IN ('pending', 'running') LIMIT 1"
FAILED = "SELECT kind, error FROM operations WHERE state IN ('failed', 'cancelled') LIMIT 1"
# The ledger does not keep the time of a lease.
RECORD_STARTS = """
    CREATE TRIGGER record_start AFTER UPDATE ON operations FOR EACH ROW
    IF NEW.lease_number > OLD.lease_number THEN INSERT INTO starts VALUES (NEW.updated_at - NEW.created_at); END IF
"""

Instance = dict[str, Any]


class Turn(NamedTuple):
    seconds: float
    spent: Counter[str]  # processor seconds, by server


@dataclass(frozen=True)
class Clients:
    """Each client waits for the domain of one request before it sends the next.

    It watches the simulated hypervisor's file, because asking the API would add to the time that is measured.
    """

    site: ProductionSite
    idle: SimpleQueue[Client]

    def create(self, _number: int = 0) -> Instance:
        instance = self._call("POST", "/instances", BODY)
        self._await_domain(instance, exists=True)
        return instance

    def delete(self, instance: Instance) -> None:
        self._call("DELETE", f"/instances/{instance['uuid']}")
        self._await_domain(instance, exists=False)

    def run(self, step: Callable[[Any], Any], items: Sequence[Any], at_once: int = CLIENTS) -> list[Any]:
        """Return the steps' results once the ledger has the end of all their operations."""
        with ThreadPoolExecutor(at_once) as pool:
            results = list(pool.map(step, items))
        _poll(lambda: not rows(self.site.database, UNFINISHED), "the operations end")
        return results

    def _call(self, method: str, path: str, body: Any = None) -> Any:
        client = self.idle.get()
        try:
            answer = client.send(method, path, body)  # without an Idempotency-Key, like the other benchmarks
            assert answer.ok, answer.sentence()
            return answer.body
        finally:
            self.idle.put(client)

    def _await_domain(self, instance: Instance, *, exists: bool) -> None:
        file = self.site.domains_file(instance["node"])
        _poll(lambda: (instance["uuid"] in file.read_text()) == exists, f"{file} follows {instance['uuid']}")


def measure(releases: Sequence[Release], rounds: int) -> list[Figure]:
    turns: dict[tuple[str, str], list[Turn]] = defaultdict(list)
    with ExitStack() as stack:
        fleets = stack.enter_context(sites_with_fleets(releases, NODES))
        variants = {site.release.name: stack.enter_context(_serving(site, nodes)) for site, nodes in fleets}
        for name in in_rotation(list(variants), rounds * TURNS_PER_ROUND):
            clients = variants[name]
            with _turn(clients.site, turns["create", name]):
                created = clients.run(clients.create, range(PER_TURN))
            with _turn(clients.site, turns["delete", name]):
                clients.run(clients.delete, created)
        figures = [figure for name, clients in variants.items() for figure in _calls(name, clients)]
        figures += _lease_delays(variants, rounds)
    for kind in KINDS:
        costs = {}
        for name in variants:
            rate, costs[name] = _summary(f"whole {kind}", name, turns[kind, name])
            figures += [rate, costs[name]]
        if PEER in costs:
            title = f"whole {kind}, processor time"
            bar = CREATE_RATIO_MAX if kind == "create" else COST_RATIO_MAX
            figures.append(against_peer(title, costs[FLEET], costs[PEER], bar))
    return figures


def profile(output: Path) -> None:
    """One API process under cProfile, and one client. The profile includes the API's start."""
    command = (sys.executable, str(Path(__file__).with_name("profiled_api.py")), str(output))
    with _clients(TODAY, command) as clients:
        for _ in range(PROFILED_TURNS):
            clients.run(clients.delete, clients.run(clients.create, range(PER_TURN), 1), 1)


@contextmanager
def _clients(release: Release, api_command: Sequence[str] = ()) -> Iterator[Clients]:
    with production_site(release) as site, _serving(site, large_fleet.build(site, NODES), api_command) as clients:
        yield clients


@contextmanager
def _serving(site: ProductionSite, nodes: Sequence[Node], api_command: Sequence[str] = ()) -> Iterator[Clients]:
    with ExitStack() as stack:
        served = nodes[:WORKERS]
        execute(site.database, f"UPDATE nodes SET scheduling = 'cordoned' WHERE id > {served[-1].id}")
        execute(
            site.database, f"UPDATE scheduler_node_capacity SET scheduling = 'cordoned' WHERE node_id > {served[-1].id}"
        )
        # Eight nodes get the creates of a whole fleet, which the guard against bursts would refuse.
        site.ctl("set-config", "SCHEDULER_TARGET_LOAD", "0")
        site.start_api(command=api_command)
        site.configure_nodes(served)
        site.imitate(served, ["resources"])
        for node in served:
            site.start_worker(node)
        site.await_workers(WORKERS)
        clients = Clients(site, SimpleQueue())
        for _ in range(CLIENTS):
            clients.idle.put(stack.enter_context(site.client()))
        clients.run(clients.delete, clients.run(clients.create, range(PER_TURN)))  # warms up
        yield clients
        assert not rows(site.database, FAILED), rows(site.database, FAILED)


@contextmanager
def _turn(site: ProductionSite, turns: list[Turn]) -> Iterator[None]:
    clocks = {server: ProcessorTime(processes) for server, processes in site.servers().items()}
    began = time.monotonic()
    yield
    turns.append(Turn(time.monotonic() - began, Counter({server: clock.seconds() for server, clock in clocks.items()})))


def _summary(title: str, name: str, turns: Sequence[Turn]) -> tuple[Figure, Figure]:
    operations = PER_TURN * TURNS_PER_ROUND
    rates = [operations / sum(turn.seconds for turn in of_round) for of_round in by_round(turns, TURNS_PER_ROUND)]
    spent = [sum((turn.spent for turn in of_round), Counter()) for of_round in by_round(turns, TURNS_PER_ROUND)]
    costs_ms = [1000 * of_round.total() / operations for of_round in spent]
    median_ms = statistics.median_low(costs_ms)
    shares = spent[costs_ms.index(median_ms)]
    detail = ", ".join(f"{server} {1000 * seconds / operations:.2f}" for server, seconds in shares.items())
    return (
        Figure(name=f"{title}s, {CLIENTS} clients: {name}", value=statistics.median(rates), unit="/s", rounds=rates),
        Figure(name=f"{title}, processor time: {name}", value=median_ms, unit="ms", detail=detail, rounds=costs_ms),
    )


def _lease_delays(variants: Mapping[str, Clients], rounds: int) -> list[Figure]:
    for clients in variants.values():
        execute(clients.site.database, "CREATE TABLE starts (us BIGINT)")
        execute(clients.site.database, RECORD_STARTS)
    for name in in_rotation(list(variants), rounds * SINGLE_CREATES):
        clients = variants[name]
        clients.run(clients.delete, clients.run(clients.create, [0]))
    delays_ms = {
        name: [row["us"] / 1000 for row in rows(clients.site.database, "SELECT us FROM starts")]
        for name, clients in variants.items()
    }
    return costs_and_ratio("idle worker: from an operation's row to its lease, p50", delays_ms, "ms")


def _calls(name: str, clients: Clients) -> list[Figure]:
    """Count all HTTP requests during single operations, the client's own included.

    A node's periodic report falls into some of them, so the figure is the median.
    """
    counts: dict[str, list[int]] = defaultdict(list)
    for number in range(SINGLE_CREATES):
        with _counted(clients.site, counts["create"]):
            created = clients.run(clients.create, [number])
        with _counted(clients.site, counts["delete"]):
            clients.run(clients.delete, created)
    return [
        Figure(
            name=f"whole {kind}, HTTP requests: {name}",
            value=statistics.median(counts[kind]),
            unit="",
            at_most=CALLS_MAX if (kind, name) == ("create", FLEET) else None,
            detail=f"mean {statistics.mean(counts[kind]):.2f}",
        )
        for kind in KINDS
    ]


@contextmanager
def _counted(site: ProductionSite, counts: list[int]) -> Iterator[None]:
    before = site.requests().total()
    yield
    time.sleep(LAST_ANSWER_SECONDS)
    counts.append(site.requests().total() - before)


def _poll(done: Callable[[], bool], what: str) -> None:
    wait_until(done, seconds=OPERATION_SECONDS_MAX, what=what, poll_seconds=POLL_SECONDS)
