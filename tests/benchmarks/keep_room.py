"""A `keep-room` decision beside a `best-fit` decision, at 10,000 nodes and with as many shapes as a mix can have."""

import random
import statistics
import time
from dataclasses import replace
from itertools import cycle

from fleet.model.nodes.node import NodeRecord
from fleet.model.request import parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.mix import SHAPES_MAX, Mix, Shape
from fleet.placement.pipeline import decide_on
from fleet.placement.recent_requests import PER_NAMESPACE_MAX, RecentRequest, RecentRequests
from tests.benchmarks.decision_times import MADE_UP, NOW_US, SIZE, inventory, records
from tests.benchmarks.figures import Figure
from tests.support.ledger.example_settings import EXAMPLE_CONFIG

NODES = 10_000
ROUNDS = 60
KINDS = ("", "T4", "t4", "P100", "V100", "V100M16", "V100M32", "G2", "g2", "G3", "nvidia")


def beside_best_fit() -> list[Figure]:
    plain = records(NODES)
    with_gpus = [
        replace(node, gpu=inventory(node.node_id, *cards)) for node, cards in zip(plain, cycle(MADE_UP), strict=False)
    ]
    return [
        _figure("no GPUs", plain, SIZE),
        _figure("GPU fleet, request for a GPU", with_gpus, {**SIZE, "gpus": 1}),
        _figure("GPU fleet, request without GPUs", with_gpus, SIZE),
    ]


def _figure(case: str, nodes: list[NodeRecord], body: dict[str, int]) -> Figure:
    frame = ClusterView.from_records(nodes, EXAMPLE_CONFIG, NOW_US).frame
    mix = _mix(frame)
    times_ms: dict[str, list[float]] = {"keep-room": [], "best-fit": []}
    for seed in range(ROUNDS):
        for strategy, times in times_ms.items():
            request = parse_placement_request({**body, "strategy": strategy})
            changed = replace(frame, mix=mix)  # as after a change of the counters: no derived column is reused
            started = time.thread_time()
            decision = decide_on(request, changed, seed)
            times.append((time.thread_time() - started) * 1000)
            assert not decision.refused, decision.summary
    keep_room, best_fit = map(statistics.median, times_ms.values())
    return Figure(
        name=f"keep-room beside best-fit, {NODES:,} nodes, {case}",
        value=keep_room / best_fit,
        unit="times",
        at_most=2,
        detail=f"{keep_room:.2f} and {best_fit:.2f} ms of processor time; {len(mix)} of at most {SHAPES_MAX} shapes",
    )


def _mix(frame: FleetColumns) -> Mix:
    draws = random.Random(1)
    requests = []
    for number in range(PER_NAMESPACE_MAX):
        shape = Shape(
            cpus=draws.randint(1, 32),
            memory_mb=draws.randint(1, 128) * 1024,
            disk_gb=draws.randint(10, 200),
            gpus=draws.choice((0, 1, 2)),
            gpu_kind=draws.choice(KINDS),
        )
        requests.append(RecentRequest(instance=str(number), namespace="tenant", at_us=NOW_US, shape=shape))
    return RecentRequests().update(requests, frame)
