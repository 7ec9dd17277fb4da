"""Creates beside the bare HTTP program, a larger fleet and the peer, in rotating order.

Each variant has its own database on the same server, and 1,000 nodes unless its name says otherwise.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import NamedTuple

import psutil

from tests.benchmarks import bare_transaction
from tests.benchmarks.creates import CLIENTS, WARM_SECONDS, Pace, bare_program
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import Bodies, Load, drive, joined, median_of, plain
from tests.benchmarks.peer import FLEET, PEER, TURNS_PER_ROUND, against_peer, by_round, in_rotation, peer_release
from tests.benchmarks.stage import ProcessorTime, Stage, serving, stage, token_of
from tests.servers import MariaDBServer

LARGE = "fleet with 5,000 nodes"
BARE = "bare HTTP"


@dataclass(frozen=True)
class Variant:
    port: int
    token: str
    processes: list[psutil.Process]
    reset: Callable[[], None] = lambda: None
    bodies: Bodies = plain


class Measured(NamedTuple):
    rate: Figure
    processor_time: Figure


def beside_floors(server: MariaDBServer, pace: Pace) -> list[Figure]:
    transactions = bare_transaction.transactions_per_second(server, clients=CLIENTS, seconds=pace[1])
    with ExitStack() as stack:
        built = stack.enter_context(stage(server))
        port, processes = stack.enter_context(bare_program(built))
        variants = {
            FLEET: _start(stack, built, 1000),
            LARGE: _start(stack, stack.enter_context(stage(server)), 5000),
            BARE: Variant(port, "-", processes),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [Figure(name=f"floor: bare transaction, {CLIENTS} processes", value=transactions, unit="/s")]
    for pair in measured.values():
        figures += pair
    for name, other, least in ((FLEET, BARE, 0.6), (LARGE, FLEET, 0.8)):
        rate = measured[name].rate
        ratio = rate.value / measured[other].rate.value
        figures.append(Figure(name=f"{rate.name} / {other}", value=ratio, unit="", at_least=least))
    return figures


def beside_peer(server: MariaDBServer, pace: Pace) -> list[Figure]:
    """One client measures a create alone; more clients measure batches."""
    figures: list[Figure] = []
    peer = peer_release()
    if peer is None:
        return []
    with ExitStack() as stack:
        variants = {
            FLEET: _start(stack, stack.enter_context(stage(server)), 1000),
            PEER: _start(stack, stack.enter_context(stage(server)), 1000, peer.daemon("api")),
        }
        for clients in (1, CLIENTS, 64):
            measured = in_turns(server, variants, clients, pace)
            figures += [*measured[FLEET], *measured[PEER]]
            name = f"processor time of a create, {_clients(clients)}"
            figures.append(against_peer(name, measured[FLEET].processor_time, measured[PEER].processor_time))
    return figures


def _start(stack: ExitStack, built: Stage, nodes: int, api_command: tuple[str, ...] = ()) -> Variant:
    built.grow(nodes)
    plane = stack.enter_context(built.service(api_command=api_command))
    return Variant(
        port=plane.port, token=token_of(plane.session()), processes=serving(plane), reset=built.forget_instances
    )


def in_turns(server: MariaDBServer, variants: dict[str, Variant], clients: int, pace: Pace) -> dict[str, Measured]:
    rounds, seconds = pace
    loads: dict[str, list[Load]] = {name: [] for name in variants}
    spent_seconds: dict[str, list[float]] = {name: [] for name in variants}
    for variant in variants.values():
        variant.reset()
        drive(variant.port, variant.token, clients=CLIENTS, seconds=WARM_SECONDS, bodies=variant.bodies)
    for name in in_rotation(list(variants), rounds * TURNS_PER_ROUND):
        variant = variants[name]
        spent = ProcessorTime([*variant.processes, psutil.Process(server.pid)])
        load = drive(
            variant.port,
            variant.token,
            clients=clients,
            seconds=seconds / TURNS_PER_ROUND,
            warm_s=0.0,
            bodies=variant.bodies,
        )
        spent_seconds[name].append(spent.seconds())
        loads[name].append(load)
    return {name: _summary(f"{_clients(clients)}: {name}", loads[name], spent_seconds[name]) for name in variants}


def _summary(name: str, turns: list[Load], spent_seconds: list[float]) -> Measured:
    loads = [joined(of_round) for of_round in by_round(turns)]
    costs_ms = [1000 * sum(spent) / len(load.times) for spent, load in zip(by_round(spent_seconds), loads, strict=True)]
    median = median_of(loads)
    rates = [round(load.per_second, 1) for load in loads]
    return Measured(
        Figure(name=f"creates, {name}", value=median.per_second, unit="/s", detail=str(median), rounds=rates),
        Figure(
            name=f"processor time of a create, {name}", value=statistics.median(costs_ms), unit="ms", rounds=costs_ms
        ),
    )


def _clients(count: int) -> str:
    return "1 client" if count == 1 else f"{count} clients"
