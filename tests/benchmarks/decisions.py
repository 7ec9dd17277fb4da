"""`placement.decide` alone: the pure function, no database, no HTTP; and the GPU stage on a fleet full of cards."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import cycle
from statistics import median

from fleet.model.capacity.supply import Supply
from fleet.model.request import PlacementRequest, parse_placement_request
from fleet.placement.cluster_view import ClusterView
from tests.benchmarks.decision_times import (
    DECISIONS,
    NOW_US,
    SIZE,
    asked,
    decisions_ms,
    gpu_stage_ms,
    records,
    timed,
    trace_file,
)
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, costs_and_ratio, in_rotation, results_in_turns
from tests.support.ledger.example_settings import EXAMPLE_CONFIG
from tests.support.programs.releases import TODAY, Release

COUNTS = (100, 1000, 10_000, 100_000)
COMPARED_COUNT_MIN = 10_000
KINDS = {
    "plain": "capacity only",
    "constrained": "selector, two rules within, affinity",
    "relabelled": "the same after a label changed",
}
COUNTED = {"bandwidth-gbit": 100, "licence": 64, "scratch-gb": 2000}


def decide_alone(releases: Sequence[Release], rounds: int) -> list[Figure]:
    figures: list[Figure] = []
    normal: dict[int, float] = {}
    for count in COUNTS:
        results = results_in_turns(releases if count >= COMPARED_COUNT_MIN else [TODAY], rounds, decisions_ms, count)
        for kind, description in KINDS.items():
            turns_ms = {release: [result[kind] for result in own] for release, own in results.items()}
            figures += costs_and_ratio(f"placement.decide, {count:,} nodes, {description}, p50", turns_ms, "ms")
        fastest_ms = min(result["fastest constrained"] for result in results[FLEET])
        normal[count] = fastest_ms / (count * math.log2(count)) * 1e6
    return [*figures, _growth(normal)]


def _growth(normal: dict[int, float]) -> Figure:
    """Time over n log n: it must not grow with n."""
    shown = ", ".join(f"{count:,}: {value:.1f}" for count, value in normal.items())
    return Figure(
        name="growth: fastest time over n log n, 100,000 nodes beside 10,000",
        value=normal[100_000] / normal[10_000],
        unit="",
        below=1.25,
        detail=f"ms over n log2 n, in millionths, at {shown}",
    )


def with_custom_resources(rounds: int, count: int = 10_000) -> list[Figure]:
    """A decision with three custom resources beside one without, in turns on a fleet where every node has them."""
    nodes = [replace(node, supplies=_supplies(number)) for number, node in enumerate(records(count))]
    view = ClusterView.from_records(nodes, EXAMPLE_CONFIG, NOW_US)
    requests = {
        "no custom resource": parse_placement_request(SIZE),
        "three custom resources": parse_placement_request({**SIZE, "custom_resources": dict.fromkeys(COUNTED, 1)}),
    }
    changes = enumerate(cycle(nodes), start=1)

    def calls(request: PlacementRequest) -> Iterator[Callable[[], object]]:
        """As in the service, the supplies of a node have changed before each decision."""
        for call in asked(view, request, DECISIONS):
            number, node = next(changes)
            view.update_supplies({node.node_id: _supplies(number)})
            yield call

    times_ms: dict[str, list[float]] = {name: [] for name in requests}
    for name in in_rotation(list(requests), rounds):
        times_ms[name].append(timed(calls(requests[name])).p50)
    plain, custom = (
        Figure(name=f"placement.decide, {count:,} nodes, {name}", value=median(times), unit="ms", rounds=times)
        for name, times in times_ms.items()
    )
    return [plain, custom, Figure(name=f"{custom.name} / none", value=custom.value / plain.value, unit="", at_most=2)]


def _supplies(number: int) -> tuple[Supply, ...]:
    """Few nodes have run out, so that the ranking has about as many nodes as without these resources."""
    return tuple(Supply(name, total, used=number % (total + 1)) for name, total in COUNTED.items())


def gpu_stage(releases: Sequence[Release], rounds: int) -> list[Figure]:
    nodes = "the openb nodes" if trace_file().is_file() else "nodes made up after openb"
    return costs_and_ratio(f"GPU stage alone, {nodes}, p50", results_in_turns(releases, rounds, gpu_stage_ms), "ms")
