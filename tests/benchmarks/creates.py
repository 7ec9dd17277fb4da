"""Creates through the HTTP API: one client, races, a profile, and the bare HTTP program."""

from __future__ import annotations

import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

import psutil

from tests.benchmarks import bare_transaction
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import Load, drive, joined
from tests.benchmarks.peer import FLEET, TURNS_PER_ROUND, by_round, costs_and_ratio, in_rotation, placing_sites
from tests.benchmarks.stage import Stage, token_of
from tests.benchmarks.stage import stage as new_stage
from tests.servers import MariaDBServer, free_port, wait_until
from tests.support.programs.releases import Release
from tests.support.races.batch_races import oversold_storage_trials, oversold_trials
from tests.support.scale.production_site import ProductionSite

CLIENTS = 16
RACE_TRIALS = 1000
STOP_SECONDS_MAX = 10
WARM_SECONDS = 1.5
TURN_WARM_SECONDS = 0.25  # an API's view has aged during the other's turn
Pace = tuple[int, float]
"""Rounds, and seconds of each."""


def races(server: MariaDBServer) -> list[Figure]:
    """Batches and single creates race for the last slots."""
    with new_stage(server) as built:
        oversold = {"a node": oversold_trials(built.database, RACE_TRIALS)}
    with new_stage(server) as built:
        oversold["a shared storage"] = oversold_storage_trials(built.database, RACE_TRIALS)
    return [
        Figure(name=f"trials that oversold {what}, of {RACE_TRIALS:,}", value=count, unit="", below=1)
        for what, count in oversold.items()
    ]


def one_client(releases: Sequence[Release], nodes: int, pace: Pace) -> list[Figure]:
    """Measure the p50 of an uncontended create and the worker's memory afterwards."""
    rounds, seconds = pace
    with placing_sites(releases, nodes) as sites:
        drivers = {name: driver_of(site) for name, site in sites.items()}
        for drive_site in drivers.values():
            drive_site(clients=CLIENTS, seconds=WARM_SECONDS)
        turns = defaultdict(list)
        for name in in_rotation(list(drivers), rounds * TURNS_PER_ROUND):
            turns[name].append(drivers[name](clients=1, seconds=seconds / TURNS_PER_ROUND, warm_s=TURN_WARM_SECONDS))
        memory_mb = max(process.memory_info().rss for process in sites[FLEET].servers()["API"]) / 1_000_000
    medians_ms = {}
    for name, own in turns.items():
        loads = [joined(of_round) for of_round in by_round(own)]
        assert all(load.times for load in loads), f"{name} created nothing in a round: {joined(own)}"
        medians_ms[name] = [load.percentile_ms(50) for load in loads]
    return [
        *costs_and_ratio(f"create, {nodes:,} nodes, one client, p50", medians_ms, "ms"),
        Figure(
            name=f"memory of an API worker, {nodes:,} nodes",
            value=memory_mb,
            unit="MB",
            below=250 if nodes >= 10_000 else None,
            detail="resident, after creates",
        ),
    ]


def driver_of(site: ProductionSite) -> Callable[..., Load]:
    """Return `drive` for the admin of a site."""
    return partial(drive, site.ports[0], token_of(site.client()), certificate=site.certificate)


def profiled(stage: Stage, seconds: float) -> Load:
    """One API process under a profiler, and one client: threads that wait for each other would be counted as work."""
    with stage.service(profiled=f"api-{stage.nodes}-nodes") as plane:
        return drive(plane.port, token_of(plane.client()), clients=1, seconds=seconds)


@contextmanager
def bare_program(stage: Stage) -> Iterator[tuple[int, list[psutil.Process]]]:
    database, port = stage.server.create_database(), free_port()
    bare_transaction.prepare(stage.server, database)
    command = [sys.executable, "-m", "tests.benchmarks.bare_http"]
    options = {"port": port, "mariadb-port": stage.server.port, "database": database, "nodes": max(stage.nodes, 1000)}
    log = stage.folder / "bare-http.log"
    with log.open("wb") as output:
        program = subprocess.Popen(
            [*command, *(word for name, value in options.items() for word in (f"--{name}", str(value)))],
            stdout=output,
            stderr=subprocess.STDOUT,
        )
    try:
        wait_until(lambda: "serving" in log.read_text(), seconds=20, what=f"the bare HTTP program serves: {log}")
        yield port, psutil.Process(program.pid).children(recursive=True)
    finally:
        program.terminate()
        program.wait(STOP_SECONDS_MAX)
        stage.server.drop_database(database)
