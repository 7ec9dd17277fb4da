"""`SURVIVE=node`: how full fleets get, whether they survive, and what it costs a create."""

import random
import statistics
from collections import Counter
from contextlib import ExitStack
from itertools import count
from uuid import uuid4

from fleet.ledger.apply import apply
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.plan import AddCharge, Guards, Plan
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.instances import NewInstance
from fleet.model.admission import Admitted
from fleet.model.lifecycle import InstanceState
from fleet.model.request import InstanceRequest
from tests.benchmarks.create_comparison import Variant, in_turns
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.figures import Figure
from tests.benchmarks.load import drive
from tests.benchmarks.peer import FLEET, PEER, against_peer, peer_release
from tests.benchmarks.stage import Stage, serving, stage, token_of
from tests.servers import MariaDBServer, wait_until
from tests.support.ledger.fleet_setup import rows
from tests.support.placement import surviving

NODES = 1000
SETTINGS = {"SURVIVE": "node", "RAM_OVERCOMMIT_RATIO": "1.0", "CPU_OVERCOMMIT_RATIO": "4.0"}
SMALL = {"name": "bench", "cpus": 1, "memory_mb": 256, "disk_gb": 1}  # so that the measurement hardly fills the fleet
REPLICAS = 3
ROUNDS_MAX = 3


def filled_fleets() -> list[Figure]:
    figures = []
    failing = 0
    for kind in surviving.KINDS:
        worlds = [surviving.filled(kind, seed, surviving.planner_admits) for seed in range(kind.fleets)]
        limits = [surviving.filled(kind, seed, surviving.search_admits) for seed in range(kind.fleets)]
        failing += sum(not surviving.is_carried_out(world) for world in worlds)
        use = statistics.mean(map(surviving.use_percent, worlds))
        limit = statistics.mean(map(surviving.use_percent, limits))
        name = f"{kind.nodes} nodes, {'large' if kind.large_share else 'small'} guests, {kind.strategy}"
        figures.append(
            Figure(
                name=f"SURVIVE=node, {name}: use below the exact limit",
                value=limit - use,
                unit="points",
                at_most=3,
                detail=f"{use:.1f} % against {limit:.1f} %, {kind.fleets} fleets",
            )
        )
    fleets = sum(kind.fleets for kind in surviving.KINDS)
    name = f"SURVIVE=node: fleets that are admitted but not survivable, of {fleets}"
    return [*figures, Figure(name=name, value=failing, unit="", below=1)]


def creates(server: MariaDBServer, pace: Pace) -> list[Figure]:
    figures: list[Figure] = []
    release = peer_release()
    if release is None:
        return []
    with ExitStack() as stack:
        stages = {name: stack.enter_context(stage(server)) for name in (FLEET, PEER)}
        variants = {}
        for name, built in stages.items():
            for key, value in SETTINGS.items():
                cluster_config.store(built.database, key, value)
            namespaces.ensure(built.database, "shop")
            built.grow(NODES)
            plane = stack.enter_context(built.service(api_command=release.daemon("api") if name == PEER else ()))
            variants[name] = Variant(
                port=plane.port, tokens=[token_of(plane.client())], processes=serving(plane), bodies=lambda *_: SMALL
            )
        # The second fill adds two fifths of the instances, so a quarter of those is a tenth of all.
        for fill, rules, state in ((0.5, 0, "half full"), (0.85, 0.25, "85 % full, with rules")):
            for built in stages.values():
                fill_up(built, fill, rules)
            for name, variant in variants.items():
                _warm_up(variant, f"{name}, {state}")
            measured = in_turns(server, variants, CLIENTS, (min(ROUNDS_MAX, pace[0]), pace[1]))
            title = f"processor time of a create with SURVIVE=node, {NODES:,} nodes, {state}"
            figure = against_peer(title, measured[FLEET].processor_time, measured[PEER].processor_time)
            figure.detail = "; ".join(
                f"{name}: {own.processor_time.value:.1f} ms, {own.rate.value:.0f}/s" for name, own in measured.items()
            )
            figures.append(figure)
    return figures


def _warm_up(variant: Variant, title: str) -> None:
    """A worker reads all new guests at its first create."""
    refusals: Counter[str] = Counter()

    def has_created() -> bool:
        load = drive(variant.port, *variant.tokens, clients=CLIENTS, seconds=1, bodies=variant.bodies)
        refusals.update(load.other)
        return bool(load.times)

    try:
        wait_until(has_created, seconds=60, what=f"creates succeed ({title})")
    except TimeoutError as error:
        error.add_note(f"refusals: {dict(refusals)}" if refusals else "no answer came within a second")
        raise


def fill_up(built: Stage, fill: float, rules_share: float) -> None:
    """Add guests of 1 to 8 vCPUs and 1 to 32 GiB until the memory of each node is about this full."""
    draw = random.Random(fill)
    with_rule = count()
    plans = []
    for node in rows(built.database, "SELECT node_id, limit_memory_mb, used_memory_mb FROM scheduler_node_capacity"):
        wanted_mb = node["limit_memory_mb"] * (fill + draw.uniform(-0.05, 0.05)) - node["used_memory_mb"]
        groups = set()
        while wanted_mb >= 1024:
            cpus = draw.choice([1, 2, 4, 8])
            body = {"cpus": cpus, "memory_mb": cpus * draw.choice([1024, 2048, 4096]), "disk_gb": 20}
            if body["memory_mb"] > wanted_mb:
                wanted_mb -= 1024  # else small guests would fill every gap
                continue
            if draw.random() < rules_share:
                group = next(with_rule) % (2 * NODES // REPLICAS)
                assert group not in groups
                groups.add(group)
                body["tags"] = {"group": str(group)}
                body["placement_rules"] = [{"resource": "virtual_machine", "operator": "has_not", "tags": body["tags"]}]
            wanted_mb -= body["memory_mb"]
            plans.append(_running(node["node_id"], InstanceRequest.model_validate(body)))
    for batch in chunks(plans, 250):
        assert all(isinstance(outcome, Admitted) for outcome in apply(built.database, batch))


def _running(node_id: int, request: InstanceRequest) -> Plan:
    uuid = str(uuid4())
    return Plan(
        charge=AddCharge(
            instance_uuid=uuid, namespace="shop", node_id=node_id, amounts=request.amounts(), settled=True
        ),
        guards=Guards(sample_age_max_seconds=900),
        instance=NewInstance(uuid, "shop", request, state=InstanceState.RUNNING),
    )
