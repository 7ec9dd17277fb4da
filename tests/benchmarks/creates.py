"""Creates through the HTTP API: one client, rules, a profile, and the bare HTTP program."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from uuid import uuid4

import psutil

from tests.benchmarks import bare_transaction
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import BODY, Bodies, Load, drive, median_of, plain
from tests.benchmarks.stage import Stage, token_of, worker_rss_mb
from tests.benchmarks.stage import stage as new_stage
from tests.servers import MariaDBServer, free_port, wait_until
from tests.support.batch_races import oversold_trials

CLIENTS = 16
GROUP = 8
RACE_TRIALS = 1000
STOP_SECONDS_MAX = 10
WARM_SECONDS = 1.5
Pace = tuple[int, float]
"""Rounds, and seconds of each."""


def races(server: MariaDBServer) -> list[Figure]:
    """Batches and single creates race for the last slots."""
    with new_stage(server) as built:
        oversold = oversold_trials(built.database, RACE_TRIALS)
    return [Figure(name=f"trials that oversold a node, of {RACE_TRIALS:,}", value=oversold, unit="", below=1)]


def one_client(stage: Stage, pace: Pace, below_ms: float) -> list[Figure]:
    """Measure the p50 of an uncontended create and the worker's memory afterwards."""
    rounds, seconds = pace
    with stage.service() as plane:
        token = token_of(plane.session())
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


def with_rules(stage: Stage, pace: Pace) -> list[Figure]:
    """Measure creates with anti-affinity in groups of eight, alternating with plain creates.

    Eight clients create the members of a group at about the same time.
    """
    rounds, seconds = pace
    kinds: dict[str, Bodies] = {"no rule": plain, "apart": _apart(None), "apart within a rack": _apart("rack")}
    measured: dict[str, list[Load]] = {name: [] for name in kinds}
    with stage.service() as plane:
        token = token_of(plane.session())
        drive(plane.port, token, clients=CLIENTS, seconds=WARM_SECONDS)
        for _ in range(rounds):
            for name, bodies in kinds.items():
                load = drive(plane.port, token, clients=CLIENTS, seconds=seconds, warm_s=0.5, bodies=bodies)
                measured[name].append(load)
    rates = {name: median_of(loads) for name, loads in measured.items()}
    without = rates["no rule"].per_second
    return [
        Figure(
            name=f"creates, {stage.nodes:,} nodes, {CLIENTS} clients, {name}: share of creates without a rule",
            value=load.per_second / without,
            unit="",
            at_least=0.6 if name == "apart" else None,
            detail=f"{load}; without {without:.0f}/s",
            rounds=_rates(measured[name]),
        )
        for name, load in rates.items()
        if name != "no rule"
    ]


def _apart(within: str | None) -> Bodies:
    run = uuid4().hex[:8]

    def body(client: int, nth: int) -> dict[str, Any]:
        tags = {"group": f"{run}-{client % (CLIENTS // GROUP)}-{nth}"}
        rule = {"resource": "virtual_machine", "operator": "has_not", "tags": tags}
        return {**BODY, "tags": tags, "placement_rules": [rule if within is None else {**rule, "within": within}]}

    return body


def profiled(stage: Stage, seconds: float) -> Load:
    """One API process under a profiler, and one client: threads that wait for each other would be counted as work."""
    with stage.service(profiled=f"api-{stage.nodes}-nodes") as plane:
        return drive(plane.port, token_of(plane.session()), clients=1, seconds=seconds)


def _rates(measured: list[Load]) -> list[float]:
    return [round(one.per_second, 1) for one in measured]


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
