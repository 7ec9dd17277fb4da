"""Creates beside the bare HTTP program, the release before batched admission and a larger fleet, in rotating order."""

from __future__ import annotations

import subprocess
import sys
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psutil

from tests.benchmarks import bare_transaction
from tests.benchmarks.creates import CLIENTS, WARM_SECONDS, Pace, bare_program
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import Load, drive, median_of
from tests.benchmarks.stage import ProcessorTime, Stage, serving, stage, token_of
from tests.servers import MariaDBServer

BASELINE = "3580f2e"
FLEET, LARGE, BARE = "fleet", "fleet with 5,000 nodes", "bare HTTP"
# Clients, then pairs of variants with the least ratio of their rates.
BARS = {
    CLIENTS: ((FLEET, BARE, 0.4), (LARGE, FLEET, 0.8), (FLEET, BASELINE, None)),
    64: ((FLEET, BASELINE, 2.5),),
    1: ((FLEET, BASELINE, 0.95),),
}


@dataclass(frozen=True)
class Variant:
    port: int
    token: str
    processes: list[psutil.Process]
    reset: Callable[[], None] = lambda: None


def creates(server: MariaDBServer, pace: Pace) -> list[Figure]:
    """Each variant has its own database on the same server, and 1,000 nodes unless its name says otherwise."""
    rate = bare_transaction.transactions_per_second(server, clients=CLIENTS, seconds=pace[1])
    figures = [Figure(name=f"floor: bare transaction, {CLIENTS} processes", value=rate, unit="/s")]
    with ExitStack() as stack:
        variants = {}
        for name in (BASELINE, LARGE, FLEET):
            built = stack.enter_context(stage(server))
            command = baseline_daemon(built, "api") if name == BASELINE else ()
            if command is None:
                continue
            built.grow(5000 if name == LARGE else 1000)
            plane = stack.enter_context(built.service(api_command=command))
            variants[name] = Variant(plane.port, token_of(plane.session()), serving(plane), built.forget_instances)
        port, processes = stack.enter_context(bare_program(built))
        variants[BARE] = Variant(port, "-", processes)
        for clients, bars in BARS.items():
            chosen = {name: variants[name] for bar in bars for name in bar[:2] if name in variants}
            rates = _in_turns(chosen, psutil.Process(server.pid), clients, pace)
            figures += rates.values()
            figures += [
                Figure(
                    name=f"{rates[one].name} / {other}",
                    value=rates[one].value / rates[other].value,
                    unit="",
                    at_least=least,
                )
                for one, other, least in bars
                if other in rates
            ]
    return figures


def _in_turns(variants: dict[str, Variant], database: psutil.Process, clients: int, pace: Pace) -> dict[str, Figure]:
    rounds, seconds = pace
    loads: dict[str, list[Load]] = {name: [] for name in variants}
    used = dict.fromkeys(variants, 0.0)
    for variant in variants.values():
        variant.reset()
        drive(variant.port, variant.token, clients=CLIENTS, seconds=WARM_SECONDS)
    order = deque(variants.items())
    for _ in range(rounds):
        for name, variant in order:
            spent = ProcessorTime([*variant.processes, database])
            loads[name].append(drive(variant.port, variant.token, clients=clients, seconds=seconds, warm_s=0.0))
            used[name] += spent.seconds()
        order.rotate()
    return {
        name: Figure(
            name=f"creates, {clients} client{'s' * (clients > 1)}: {name}",
            value=median_of(found).per_second,
            unit="/s",
            detail=f"{median_of(found)}; {1000 * used[name] / sum(len(one.times) for one in found):.2f} ms CPU",
            rounds=[round(one.per_second, 1) for one in found],
        )
        for name, found in loads.items()
    }


def baseline_daemon(built: Stage, name: str) -> tuple[str, ...] | None:
    """Return the command of a daemon of the baseline; None, with a printed reason, where git lacks that commit."""
    archive = subprocess.run(
        ["git", "archive", BASELINE, "src", "daemons"], cwd=Path(__file__).parents[2], capture_output=True, check=False
    )
    if archive.returncode:
        print(f"  {BASELINE} is not measured: {archive.stderr.decode().strip()}")
        return None
    subprocess.run(["tar", "-x", "-C", built.folder], input=archive.stdout, check=True)
    return ("env", f"PYTHONPATH={built.folder}:{built.folder / 'src'}", sys.executable, "-P", "-m", f"daemons.{name}")
