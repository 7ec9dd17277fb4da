"""Fleets that are filled under `SURVIVE=node`, and an exact search that knows nothing of the restart planner."""

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes.node import NodeAbilities
from fleet.model.request import PlacementRequest, Reason
from fleet.model.storage.storage_pools import pool_of
from fleet.placement.choice import choose
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.guests_by_node import Guest, GuestsByNode, Needs
from fleet.placement.moves.loss import foresee
from fleet.placement.moves.margins import Margins
from fleet.placement.moves.stranding import Arrival, Stranding, Trial
from fleet.placement.pipeline import decide_on
from tests.support.placement.move_planning import World, request_for

NODE = (64, 320)  # vCPUs and GiB
SEARCH_STEPS_MAX = 20_000
Size = tuple[int, int]


def guest_of(world: World, uuid: str, node: str, request: PlacementRequest) -> Guest:
    return Guest(
        uuid=uuid,
        name=uuid,
        namespace=request.namespace or "",
        home=node,
        tags=request.tags,
        amounts=request.amounts(),
        needs=Needs(request.model_copy(update={"reason": Reason.EVACUATE}), world.config),
    )


def destinations_of(world: World) -> Destinations:
    frame = world.frame()
    abilities = [
        NodeAbilities(
            node_id=number,
            name=node.name,
            is_simulated=True,
            has_worker=False,
            storage=node.storage,
            endpoint=None,
            shared_pools=frozenset((pool_of(supply.name), supply.shared) for supply in node.supplies if supply.shared),
        )
        for number, (node, _) in enumerate(world.nodes, 1)
    ]
    guests_by_node = GuestsByNode(abilities, frame.nodes, world.config)
    guests = [guest_of(world, uuid, one.record.node, one.request) for uuid, one in world.residents.items()]
    for name in frame.nodes.names:
        guests_by_node.put(name, [guest for guest in guests if guest.home == name])
    return Destinations(frame, guests_by_node)


def stranding_of(guests_by_node: GuestsByNode, margins: Margins, arrival: Arrival) -> Stranding:
    trial = Trial(guests_by_node, margins.destinations, [arrival])
    return trial.stranding(is_tight=lambda unit: not margins.has_margin(unit, 1), is_late=lambda: False)


class Undecided(Exception):
    """The search has used its steps."""


def fit_exactly(guests: Sequence[Size], free: Sequence[Size]) -> bool:
    """Whether the guests fit into the free room. Tries every way to fill one node after the other."""
    counts = Counter(guests)
    sizes = sorted(counts, key=lambda size: -size[0] / NODE[0] - size[1] / NODE[1])
    nodes = sorted(free)
    steps = iter(range(SEARCH_STEPS_MAX))

    def fillings(left: tuple[int, ...], at: int, cpus: int, memory: int) -> Iterator[tuple[int, ...]]:
        """Yield what is left after each filling to which no guest can be added."""
        if next(steps, None) is None:
            raise Undecided
        if at == len(sizes):
            if not any(
                count and size[0] <= cpus and size[1] <= memory for count, size in zip(left, sizes, strict=True)
            ):
                yield left
            return
        size = sizes[at]
        for count in range(min(left[at], cpus // size[0], memory // size[1]), -1, -1):
            rest = (*left[:at], left[at] - count, *left[at + 1 :])
            yield from fillings(rest, at + 1, cpus - count * size[0], memory - count * size[1])

    @cache
    def fits(left: tuple[int, ...], at: int) -> bool:
        waiting = [(size, count) for size, count in zip(sizes, left, strict=True) if count]
        if not waiting:
            return True
        if any(sum(size[d] * count for size, count in waiting) > sum(node[d] for node in nodes[at:]) for d in (0, 1)):
            return False
        if any(sum(min(n[0] // size[0], n[1] // size[1]) for n in nodes[at:]) < count for size, count in waiting):
            return False
        return any(fits(rest, at + 1) for rest in fillings(left, 0, *nodes[at]))

    return fits(tuple(counts[size] for size in sizes), 0)


@dataclass(frozen=True)
class Kind:
    nodes: int
    large_share: float  # of the guests, with 16 or 32 vCPUs
    strategy: str
    fleets: int

    def requests(self, seed: int) -> Iterator[PlacementRequest]:
        draw = random.Random(seed)
        while True:
            cpus = draw.choice([16, 32] if draw.random() < self.large_share else [1, 2, 4, 8])
            yield request_for(cpus, cpus * draw.choice([2, 4, 8]) * 1024, strategy=self.strategy)


KINDS = (
    Kind(4, 0, "load-aware", 20),
    Kind(10, 0, "load-aware", 8),
    Kind(4, 0.15, "load-aware", 20),
    Kind(10, 0.15, "load-aware", 15),
    Kind(10, 0.15, "best-fit", 12),
)
Admits = Callable[[World, str, PlacementRequest], bool]


def filled(kind: Kind, seed: int, admits: Admits) -> World:
    """Place requests until the first refusal, each on the best node that passes the sum and `admits`."""
    world = World(config=ClusterConfig(survive="node", instance_overhead_mb=0))
    for _ in range(kind.nodes):
        world.add_node(NODE[0], NODE[1] * 1024)
    for number, request in enumerate(kind.requests(seed)):
        decision = decide_on(request, world.frame(), seed * 10_000 + number)
        choice = choose(decision)
        ranked = [f"n{at}" for at in (*choice.nodes, *choice.over_demand)]
        node = next((node for node in ranked if admits(world, node, request)), None)
        if node is None:
            break
        world.add(node, request)
    return world


def planner_admits(world: World, node: str, request: PlacementRequest) -> bool:
    destinations = destinations_of(world)
    margins = Margins(destinations.guests_by_node, lambda: destinations.frame)
    arrival = Arrival(guest_of(world, f"i{len(world.residents)}", node, request))
    return not stranding_of(destinations.guests_by_node, margins, arrival).newly


def search_admits(world: World, node: str, request: PlacementRequest) -> bool:
    """An undecided loss counts as survived, so the limit that this finds is never too low."""
    after = replace(world, residents=dict(world.residents))
    after.add(node, request)
    for guests, free in losses(after):
        try:
            if not fit_exactly(list(guests.values()), list(free.values())):
                return False
        except Undecided:
            continue
    return True


def losses(world: World) -> Iterator[tuple[dict[str, Size], dict[str, Size]]]:
    """Yield for each node the sizes of its guests by uuid, and the free room of the other nodes by name."""
    guests: dict[str, dict[str, Size]] = {node.name: {} for node, _ in world.nodes}
    for uuid, one in world.residents.items():
        guests[one.record.node][uuid] = (one.request.cpus, one.request.memory_mb // 1024)
    free = {
        name: (NODE[0] - sum(cpus for cpus, _ in held.values()), NODE[1] - sum(memory for _, memory in held.values()))
        for name, held in guests.items()
    }
    for name, held in guests.items():
        yield held, {other: room for other, room in free.items() if other != name}


def is_carried_out(world: World) -> bool:
    """Whether the restarts of the survival report place every guest within the nodes' sizes, for each loss."""
    destinations = destinations_of(world)
    for (node, _), (guests, free) in zip(world.nodes, losses(world), strict=True):
        to = {restart.guest.uuid: restart.destination for restart in foresee(destinations, [node.name])}
        for uuid, (cpus, memory) in guests.items():
            if to[uuid] not in free:
                return False
            free[to[uuid]] = (free[to[uuid]][0] - cpus, free[to[uuid]][1] - memory)
        if min(map(min, free.values())) < 0:
            return False
    return True


def use_percent(world: World) -> float:
    """Return the use of the fuller resource."""
    cpus = sum(one.request.cpus for one in world.residents.values())
    memory = sum(one.request.memory_mb for one in world.residents.values()) / 1024
    return 100 * max(cpus / NODE[0], memory / NODE[1]) / len(world.nodes)
