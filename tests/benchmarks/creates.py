"""Creates through the HTTP API: one client, races, a profile, and the bare HTTP program."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import psutil

from tests.benchmarks import bare_transaction
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import Load, drive, joined
from tests.benchmarks.peer import FLEET, PEER, TURNS_PER_ROUND, by_round, costs_and_ratio, in_rotation
from tests.benchmarks.readiness import ready_daemon
from tests.benchmarks.stage import Stage, token_of, worker_rss_mb
from tests.benchmarks.stage import stage as new_stage
from tests.servers import MariaDBServer, free_port, wait_until
from tests.support.programs.releases import Release
from tests.support.races.batch_races import oversold_storage_trials, oversold_trials

CLIENTS = 16
RACE_TRIALS = 1000
STOP_SECONDS_MAX = 10
WARM_SECONDS = 1.5
TURN_WARM_SECONDS = 0.25  # an API first reads what the other has changed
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


def one_client(stage: Stage, pace: Pace, peer: Release | None) -> list[Figure]:
    """Measure the p50 of an uncontended create and the worker's memory afterwards. The peer shares the ledger."""
    rounds, seconds = pace
    with ExitStack() as stack:
        plane = stack.enter_context(stage.service())
        token = token_of(plane.client())
        ports = {FLEET: plane.port}
        if peer:
            ports[PEER] = free_port()
            command = [*peer.daemon("api"), "--config", str(plane.state / "config")]
            stack.enter_context(ready_daemon(command, os.environ | {"FLEET_API_PORT": str(ports[PEER])}))
        for port in ports.values():
            drive(port, token, clients=CLIENTS, seconds=WARM_SECONDS)
        turns = defaultdict(list)
        for name in in_rotation(list(ports), rounds * TURNS_PER_ROUND):
            load = drive(ports[name], token, clients=1, seconds=seconds / TURNS_PER_ROUND, warm_s=TURN_WARM_SECONDS)
            turns[name].append(load)
        memory = worker_rss_mb(plane)
    medians_ms = {}
    for name, own in turns.items():
        loads = [joined(of_round) for of_round in by_round(own)]
        assert all(load.times for load in loads), f"{name} created nothing in a round: {joined(own)}"
        medians_ms[name] = [load.percentile_ms(50) for load in loads]
    return [
        *costs_and_ratio(f"create, {stage.nodes:,} nodes, one client, p50", medians_ms, "ms"),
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
