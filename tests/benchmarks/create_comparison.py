"""`POST /instances` beside the bare HTTP program, a larger fleet, creates with rules and the peer, in rotating order.

A variant has 1,000 nodes without workers. Like the bare program, it speaks plain HTTP and logs no line for a create.
Only the variants on a `ProductionSite` have TLS and the default log level; the comparison with the peer uses those.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from fleet.client import Client
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access import actor
from fleet.model.nodes.sample import SampleIn
from fleet.model.storage.storage_pools import PoolSample
from fleet.trial.control_plane import LocalControlPlane
from tests.benchmarks import bare_transaction
from tests.benchmarks.creates import CLIENTS, WARM_SECONDS, Pace, bare_program
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import BODY, SIZES, Bodies, Load, drive, joined, median_of, mixed, plain
from tests.benchmarks.node_sample import METRICS
from tests.benchmarks.peer import (
    COST_RATIO_MAX,
    CREATE_RATIO_MAX,
    FLEET,
    PEER,
    TURNS_PER_ROUND,
    against_peer,
    by_round,
    compared_releases,
    in_rotation,
    placing_sites,
)
from tests.benchmarks.stage import ProcessorTime, Stage, forget_instances, serving, stage, token_of
from tests.servers import MariaDBServer
from tests.support.ledger.gpu_setup import card
from tests.support.programs.releases import TODAY
from tests.support.scale.production_site import ProductionSite

LARGE = "fleet with 5,000 nodes"
BARE = "bare HTTP"
PRODUCTION = "fleet with TLS and the default log level"
PLAIN = "no rule"
APART = "apart"
APART_IN_RACK = "apart within a rack"
LABELLED = "a label selector"
WITH_GPU = "one GPU"
WITH_RESOURCE = "a custom resource"
WITH_DISK = "a data disk in a second pool"
WITH_SHARED_DISK = "a data disk in a shared pool"
GROUP = 8
RACKS = 125
CARDS = 8
NAMESPACES = 4
TENANTS = [f"tenant-{number}" for number in range(NAMESPACES)]
EQUAL = "equal requests"
MIXED = f"{len(SIZES)} sizes from {NAMESPACES} namespaces"
POOL_GB = 1_000_000  # more than all creates of a run take
LICENCES = 100  # more than the creates that fit on a node


@dataclass(frozen=True)
class Variant:
    port: int
    tokens: Sequence[str]
    processes: list[psutil.Process]
    reset: Callable[[], None] = lambda: None
    bodies: Bodies = plain
    before_turn: Callable[[], object] = lambda: None
    certificate: Path | None = None  # None: plain HTTP
    sends_keys: bool = False
    own_server: MariaDBServer | None = None  # None: the one that the variants share

    def drive(self, clients: int, seconds: float) -> Load:
        return drive(
            self.port,
            *self.tokens,
            clients=clients,
            seconds=seconds,
            warm_s=0.0,
            bodies=self.bodies,
            certificate=self.certificate,
            sends_keys=self.sends_keys,
        )


class Measured(NamedTuple):
    rate: Figure
    processor_time: Figure


def beside_floors(server: MariaDBServer, pace: Pace) -> list[Figure]:
    transactions = bare_transaction.transactions_per_second(server, clients=CLIENTS, seconds=pace[1])
    with ExitStack() as stack:
        built = stack.enter_context(stage(server))
        port, processes = stack.enter_context(bare_program(built))
        variants = {
            FLEET: start(stack, built, 1000),
            PRODUCTION: on_site(stack.enter_context(placing_sites([TODAY], 1000))[FLEET]),
            BARE: Variant(port, ["-"], processes),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [Figure(name=f"floor: bare transaction, {CLIENTS} processes", value=transactions, unit="/s")]
    for pair in measured.values():
        figures += pair
    return [*figures, _share(measured, FLEET, BARE)]


def beside_larger_fleet(server: MariaDBServer, pace: Pace) -> list[Figure]:
    with ExitStack() as stack:
        variants = {
            FLEET: start(stack, stack.enter_context(stage(server)), 1000),
            LARGE: start(stack, stack.enter_context(stage(server)), 5000),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    return [*measured[LARGE], _share(measured, LARGE, FLEET, at_least=0.8)]


def with_rules(server: MariaDBServer, pace: Pace) -> list[Figure]:
    """Anti-affinity in groups of eight, whose members eight clients create at about the same time.

    All variants share one API and one ledger, so they meet the same instances.
    """
    with ExitStack() as stack:
        without = start(stack, stack.enter_context(stage(server)), 1000)
        variants = {
            PLAIN: without,
            APART: Variant(without.port, without.tokens, without.processes, bodies=_apart(None)),
            APART_IN_RACK: Variant(without.port, without.tokens, without.processes, bodies=_apart("rack")),
            LABELLED: Variant(without.port, without.tokens, without.processes, bodies=_in_some_rack),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [figure for pair in measured.values() for figure in pair]
    shares = [_share(measured, name, PLAIN) for name in (APART_IN_RACK, LABELLED)]
    return [*figures, _share(measured, APART, PLAIN, at_least=0.6), *shares]


def with_gpus(server: MariaDBServer, pace: Pace) -> list[Figure]:
    """Each node lists eight cards. Each variant has its own fleet: the GPUs that change slow every decision."""
    with ExitStack() as stack:
        built = stack.enter_context(stage(server))
        built.grow(1000)
        with_cards = [SampleIn(name, METRICS, gpus=[card() for _ in range(CARDS)]) for name in built.names]
        samples.publish(built.database, with_cards, cluster_config.load(built.database))
        plane = stack.enter_context(built.service())
        tokens = [token_of(plane.client())]
        with_gpu = Variant(plane.port, tokens, serving(plane), bodies=lambda *_: {**BODY, "gpus": 1})
        variants = {PLAIN: start(stack, stack.enter_context(stage(server)), 1000), WITH_GPU: with_gpu}
        measured = in_turns(server, variants, CLIENTS, pace)
    return [*measured[WITH_GPU], _share(measured, WITH_GPU, PLAIN)]


def with_custom_resource(server: MariaDBServer, pace: Pace) -> list[Figure]:
    """Each node declares a count. Each variant has its own fleet, so the plain creates meet no supplies."""
    with ExitStack() as stack:
        built = stack.enter_context(stage(server))
        built.grow(1000)
        for name in built.names:
            node_registry.update(built.database, name, {"custom_resources": {"licence": LICENCES}}, by=actor.FLEET)
        body = {**BODY, "custom_resources": {"licence": 1}}
        variants = {
            PLAIN: start(stack, stack.enter_context(stage(server)), 1000),
            WITH_RESOURCE: replace(start(stack, built, 1000), bodies=lambda *_: body),
        }
        measured = in_turns(server, variants, CLIENTS, pace)
    return [*measured[PLAIN], *measured[WITH_RESOURCE], _share(measured, WITH_RESOURCE, PLAIN, at_least=0.7)]


def with_data_disk(server: MariaDBServer, pace: Pace, nodes: int = 1000) -> list[Figure]:
    """Each node has a second pool: its own, or one that all share. Each variant has its own fleet."""
    body = {**BODY, "data_disks": [{"name": "data", "size_gb": 10, "pool": "bulk"}]}
    storages = {WITH_DISK: "", WITH_SHARED_DISK: "nfs"}
    with ExitStack() as stack:
        variants = {PLAIN: start(stack, stack.enter_context(stage(server)), nodes)}
        for name, storage in storages.items():
            built = stack.enter_context(stage(server))
            built.pools["bulk"] = PoolSample(storage=storage, total_gb=POOL_GB, free_gb=POOL_GB, foreign_gb=0)
            variants[name] = replace(start(stack, built, nodes), bodies=lambda *_: body)
        measured = in_turns(server, variants, CLIENTS, pace)
    figures = [figure for pair in measured.values() for figure in pair]
    return [*figures, _share(measured, WITH_DISK, PLAIN, at_least=0.7), _share(measured, WITH_SHARED_DISK, PLAIN)]


def _in_some_rack(client: int, nth: int) -> dict[str, Any]:
    return {**BODY, "placement": {"labels": {"rack": f"r{(nth * CLIENTS + client) % RACKS}"}}}


def _apart(within: str | None) -> Bodies:
    def body(client: int, nth: int) -> dict[str, Any]:
        tags = {"group": f"{client % (CLIENTS // GROUP)}-{nth}"}
        rule = {"resource": "virtual_machine", "operator": "has_not", "tags": tags}
        return {**BODY, "tags": tags, "placement_rules": [rule if within is None else {**rule, "within": within}]}

    return body


def _share(measured: dict[str, Measured], name: str, other: str, at_least: float | None = None) -> Figure:
    rate = measured[name].rate
    ratio = rate.value / measured[other].rate.value
    return Figure(name=f"{rate.name} / {other}", value=ratio, unit="", at_least=at_least)


def beside_peer(server: MariaDBServer, pace: Pace) -> list[Figure]:
    """One client measures a create alone; more clients measure batches."""
    figures: list[Figure] = []
    releases = compared_releases()
    if len(releases) == 1:
        return []
    with placing_sites(releases, 1000) as sites:
        started = {name: on_site(sites[name], TENANTS) for name in (FLEET, PEER)}
        equal = {name: replace(variant, tokens=variant.tokens[:1]) for name, variant in started.items()}
        unequal = {name: replace(variant, bodies=mixed) for name, variant in started.items()}
        apart = {name: replace(variant, bodies=_apart(None)) for name, variant in equal.items()}
        for work, variants, clients in (
            (EQUAL, equal, CLIENTS),
            (MIXED, unequal, CLIENTS),
            (MIXED, unequal, 1),
            (EQUAL, equal, 64),
            (APART, apart, CLIENTS),  # last: `reset` keeps the rules of its instances
        ):
            of_work = {f"{work}, {name}": variant for name, variant in variants.items()}
            own, peers = in_turns(server, of_work, clients, pace).values()
            name = f"processor time of a create, {_clients(clients)}, {work}"
            bar = CREATE_RATIO_MAX if work == MIXED else COST_RATIO_MAX
            figures += [*own, *peers, against_peer(name, own.processor_time, peers.processor_time, bar)]
    return figures


def start(stack: ExitStack, built: Stage, nodes: int, *, tenants: Sequence[str] = ()) -> Variant:
    built.grow(nodes)
    plane = stack.enter_context(built.service())
    return variant_of(plane, built, tenants)


def variant_of(plane: LocalControlPlane, built: Stage, tenants: Sequence[str]) -> Variant:
    """Create the namespaces of the tenants. Without tenants, the admin makes the creates."""
    processes = [*serving(plane), psutil.Process(plane.processes.children["redis"].pid)]
    tokens = [_token_of_new(plane, namespace) for namespace in tenants] or [token_of(plane.client())]
    return Variant(port=plane.port, tokens=tokens, processes=processes, reset=partial(forget_instances, built.database))


def _token_of_new(plane: LocalControlPlane, namespace: str) -> str:
    with plane.client() as admin:
        admin.namespaces.create(namespace)
        key = admin.keys.create(namespace, "bench").key
    return token_of(Client(plane.url, namespace, key))


def on_site(site: ProductionSite, tenants: Sequence[str] = ()) -> Variant:
    """The tenants are namespaces of `large_fleet`. Without tenants, the admin makes the creates."""
    clients = [site.tenant_client(namespace) for namespace in tenants] or [site.client()]
    servers = site.servers()
    return Variant(
        port=site.ports[0],
        tokens=[token_of(client) for client in clients],
        processes=[*servers["API"], *servers["Redis"]],
        reset=partial(forget_instances, site.database),
        certificate=site.certificate,
        own_server=site.mariadb,
    )


def in_turns(server: MariaDBServer, variants: dict[str, Variant], clients: int, pace: Pace) -> dict[str, Measured]:
    rounds, seconds = pace
    loads: dict[str, list[Load]] = {name: [] for name in variants}
    spent_seconds: dict[str, list[float]] = {name: [] for name in variants}
    for variant in variants.values():
        variant.reset()
        variant.drive(CLIENTS, WARM_SECONDS)
    for name in in_rotation(list(variants), rounds * TURNS_PER_ROUND):
        variant = variants[name]
        variant.before_turn()
        database = variant.own_server or server
        spent = ProcessorTime([*variant.processes, psutil.Process(database.pid)])
        load = variant.drive(clients, seconds / TURNS_PER_ROUND)
        spent_seconds[name].append(spent.seconds())
        loads[name].append(load)
    return {name: _summary(f"{_clients(clients)}: {name}", loads[name], spent_seconds[name]) for name in variants}


def _summary(name: str, turns: list[Load], spent_seconds: list[float]) -> Measured:
    loads = [joined(of_round) for of_round in by_round(turns)]
    costs_ms = [
        1000 * sum(spent) / (len(load.times) + load.late)
        for spent, load in zip(by_round(spent_seconds), loads, strict=True)
    ]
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
