"""What one operation costs a worker and the database, and how soon an idle node starts it."""

from __future__ import annotations

import statistics
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import NamedTuple

import psutil

from fleet.cli.api_client import ApiClient
from fleet.trial.control_plane import command_path
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import BODY, Load
from tests.benchmarks.peer import FLEET, PEER, TURNS_PER_ROUND, against_peer, by_round, in_rotation, peer_daemon
from tests.benchmarks.stage import ProcessorTime, Stage, stage
from tests.servers import MariaDBServer
from tests.support.fleet_setup import execute, rows

# The simulated driver rewrites a file with all domains of a node, so each node gets few.
NODES = 50
BACKLOG = 50
STARTS = 100
UNFINISHED = "SELECT 1 FROM operations WHERE state IN ('pending', 'running') LIMIT 1"
# The ledger does not keep the time of a lease.
RECORD_STARTS = """
    CREATE TRIGGER record_start AFTER UPDATE ON operations FOR EACH ROW
    IF NEW.lease_number > OLD.lease_number THEN INSERT INTO starts VALUES (NEW.updated_at - NEW.created_at); END IF
"""


class Variant(NamedTuple):
    built: Stage
    client: ApiClient
    processes: list[psutil.Process]  # the worker and the database


def operations(server: MariaDBServer, rounds: int) -> list[Figure]:
    """The worker drains a backlog while the API is idle, so all of the database's time is the worker's."""
    costs: dict[tuple[str, str], list[float]] = defaultdict(list)
    with ExitStack() as stack:
        variants = {FLEET: _start(stack, stack.enter_context(stage(server)), (), (command_path("sf-worker"),))}
        peers_stage = stack.enter_context(stage(server))
        if peers_api := peer_daemon(peers_stage, "api"):
            variants[PEER] = _start(stack, peers_stage, peers_api, peer_daemon(peers_stage, "worker"))
        for name in in_rotation(list(variants), (rounds + 1) * TURNS_PER_ROUND):
            built, client, processes = variants[name]
            with _backlog(built, processes, costs["create", name]):
                created = [client.must("POST", "/instances", BODY) for _ in range(BACKLOG)]
            with _backlog(built, processes, costs["delete", name]):
                for instance in created:
                    client.must("DELETE", f"/instances/{instance['uuid']}")
        start_ms = _starts(variants[FLEET].built, variants[FLEET].client).percentile_ms(95)
    figures = []
    for kind in ("create", "delete"):
        title = f"worker and database, processor time of a {kind}"
        medians = {}
        for name in variants:
            _warm_up, *measured = map(statistics.mean, by_round(costs[kind, name]))
            medians[name] = Figure(
                name=f"{title}: {name}",
                value=statistics.median(measured),
                unit="ms",
                below=6 if name == FLEET else None,
                rounds=measured,
            )
        figures += medians.values()
        if PEER in medians:
            figures.append(against_peer(title, medians[FLEET], medians[PEER]))
    return [
        *figures,
        Figure(name="idle worker: from an operation's row to its lease, p95", value=start_ms, unit="ms", below=20),
    ]


def _start(stack: ExitStack, built: Stage, api_command: tuple[str, ...], worker_command: tuple[str, ...]) -> Variant:
    built.grow(NODES)
    plane = stack.enter_context(built.service(api_command=api_command))
    plane.processes.start("sf-worker", [*worker_command, "--all-simulated", "--config", str(plane.state / "config")])
    worker = psutil.Process(plane.processes.children["sf-worker"].pid)
    client = stack.enter_context(closing(plane.session().caller()))
    return Variant(built, client, [worker, psutil.Process(built.server.pid)])


@contextmanager
def _backlog(built: Stage, processes: list[psutil.Process], costs: list[float]) -> Iterator[None]:
    processes[0].suspend()
    try:
        yield
        spent = ProcessorTime(processes)
    finally:
        processes[0].resume()
    _drain(built, 0.2)
    costs.append(1000 * spent.seconds() / BACKLOG)


def _starts(built: Stage, caller: ApiClient) -> Load:
    execute(built.database, "CREATE TABLE starts (us BIGINT)")
    execute(built.database, RECORD_STARTS)
    for _ in range(STARTS):
        caller.must("POST", "/instances", BODY)
        _drain(built, 0.05)
    return Load(1, [row["us"] / 1e6 for row in rows(built.database, "SELECT us FROM starts")])


def _drain(built: Stage, poll_seconds: float) -> None:
    for _ in range(300):
        time.sleep(poll_seconds)
        if not rows(built.database, UNFINISHED):
            return
    raise TimeoutError("the worker did not finish its operations")
