"""What dedicated cores, huge pages and devices cost a plain create, and a decision that asks for all three."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from itertools import cycle
from statistics import median

from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Supply
from fleet.model.hardware.hardware import HardwareOffer
from fleet.model.request import PlacementRequest, parse_placement_request
from fleet.placement.cluster_view import ClusterView
from tests.benchmarks.create_comparison import in_turns, start
from tests.benchmarks.creates import CLIENTS, Pace
from tests.benchmarks.decision_times import DECISIONS, NOW_US, SIZE, asked, records, timed
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import in_rotation
from tests.benchmarks.stage import stage
from tests.servers import MariaDBServer
from tests.support.ledger.example_settings import EXAMPLE_CONFIG
from tests.support.placement.cell_offers import DEVICE, cell, supplies_of

CELLS = tuple(cell(number, 12, pages_mb={2: 16_384, 1024: 16_384}, groups=[1] * 4) for number in range(4))
DEDICATED = {**SIZE, "cpus": 4, "dedicated": True, "huge_pages_mb": 2, "custom_resources": {DEVICE: 1}}
GUESTS_MAX = 7  # no node is full, so the ranking is as long as a plain one


def plain_creates(server: MariaDBServer, pace: Pace, nodes: int = 1000) -> list[Figure]:
    with ExitStack() as stack:
        mixed = stack.enter_context(stage(server))
        mixed.grow(nodes)
        mixed.hardware = dict.fromkeys(mixed.names[::2], HardwareOffer(cells=CELLS))
        variants = {
            "no hardware": start(stack, stack.enter_context(stage(server)), nodes),
            "half the nodes with hardware": start(stack, mixed, nodes),
        }
        without, beside = in_turns(server, variants, CLIENTS, pace).values()
    ratio = beside.processor_time.value / without.processor_time.value
    return [*without, *beside, Figure(name=f"{beside.processor_time.name} / none", value=ratio, unit="", at_most=1.10)]


def dedicated_decisions(rounds: int, count: int = 10_000) -> list[Figure]:
    states = _with_more_and_more_guests()
    nodes = [replace(node, supplies=supplies) for node, supplies in zip(records(count), cycle(states))]
    view = ClusterView.from_records(nodes, EXAMPLE_CONFIG, NOW_US)
    changes = zip(cycle(nodes), cycle(reversed(states)))
    requests = {
        "plain": parse_placement_request(SIZE),
        "dedicated with pages and a device": parse_placement_request(DEDICATED),
    }

    def calls(request: PlacementRequest) -> Iterator[Callable[[], object]]:
        for call in asked(view, request, DECISIONS):
            node, supplies = next(changes)
            view.update_supplies({node.node_id: supplies})
            yield call

    times_ms: dict[str, list[float]] = {name: [] for name in requests}
    for name in in_rotation(list(requests), rounds):
        times_ms[name].append(timed(calls(requests[name])).p50)
    title = f"placement.decide, {count:,} nodes with {len(CELLS)} cells"
    plain, dedicated = (
        Figure(name=f"{title}, {name}", value=median(times), unit="ms", rounds=times)
        for name, times in times_ms.items()
    )
    ratio = Figure(name=f"{dedicated.name} / plain", value=dedicated.value / plain.value, unit="", at_most=3)
    return [plain, dedicated, ratio]


def _with_more_and_more_guests() -> list[tuple[Supply, ...]]:
    needs = parse_placement_request(DEDICATED).needs
    stock = Stock(supplies_of(*CELLS))
    states = [stock.supplies]
    for _ in range(GUESTS_MAX):
        holdings = stock.fit(needs)
        assert holdings
        stock = stock.taking(holdings, "guest")
        states.append(stock.supplies)
    return states
