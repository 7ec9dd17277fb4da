"""Creates through the HTTP API: one client, races, a profile, and the bare HTTP program."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import psutil

from tests.benchmarks import bare_transaction
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import Load, drive, median_of
from tests.benchmarks.stage import Stage, token_of, worker_rss_mb
from tests.benchmarks.stage import stage as new_stage
from tests.servers import MariaDBServer, free_port, wait_until
from tests.support.races.batch_races import oversold_storage_trials, oversold_trials

CLIENTS = 16
RACE_TRIALS = 1000
STOP_SECONDS_MAX = 10
WARM_SECONDS = 1.5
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


def one_client(stage: Stage, pace: Pace, below_ms: float) -> list[Figure]:
    """Measure the p50 of an uncontended create and the worker's memory afterwards."""
    rounds, seconds = pace
    with stage.service() as plane:
        token = token_of(plane.client())
        drive(plane.port, token, clients=CLIENTS, seconds=WARM_SECONDS)
        measured = [drive(plane.port, token, clients=1, seconds=seconds) for _ in range(rounds)]
        memory = worker_rss_mb(plane)
    load = median_of(measured)
    name = f"create, {stage.nodes:,} nodes, one client, p50"
    return [
        Figure(name=name, value=load.percentile_ms(50), unit="ms", below=below_ms, detail=str(load)),
        Figure(
            name=f"memory of an API worker, {stage.nodes:,} nodes",
            value=memory,
            unit="MB",
            below=250 if stage.nodes >= 10_000 else None,
            detail="resident, after creates",
        ),
    ]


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
