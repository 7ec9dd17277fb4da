"""Generated fleets, and the times of decisions on them. The peer runs its own version of this module."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from functools import partial
from itertools import cycle, islice
from pathlib import Path

from fleet.loadtest.openb import read_nodes
from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.hardware.gpu_inventory import NO_GPUS, GpuDevice, GpuInventory, MigInstance
from fleet.model.nodes.node import CapacityRow, NodeRecord
from fleet.model.request import PlacementRequest, parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.instances import InstanceRecord
from fleet.placement.pipeline import decide
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import gpu
from tests.benchmarks.node_sample import METRICS
from tests.support.ledger.example_settings import EXAMPLE_CONFIG

NOW_US = 1_800_000_000_000_000
DECISIONS = 200
CHANGES = 12
TRACE = "openb_node_list_all_node.csv"
# GPUs per node and their model, with the frequencies of the openb trace. The trace withholds two models.
MADE_UP = (
    *[(0, "")] * 310,
    *[(2, "T4")] * 387,
    *[(2, "P100")] * 134,
    *[(4, "T4")] * 17,
    *[(4, "V100M16")] * 55,
    *[(4, "V100M32")] * 32,
    *[(8, "G2")] * 549,
    *[(8, "G3")] * 39,
)
GPU_ASKS = (
    {"gpus": 4, "gpu_kind": "g2"},
    {"gpus": 1, "gpu_kind": "T4"},
    {"gpus": 2},
    {"gpus": 2, "gpu_kind": "g3", "gpu_profile": "1g.10gb"},
)

# Every node and affinity constraint at once, chosen so that some nodes still match.
CONSTRAINTS = {
    "namespace": "tenant-1",
    "region": "eu",
    "arch": "amd64",
    "placement": {"labels": {"disk": "nvme"}},
    "affinity": {"require_without_tag": ["noisy"], "prefer_without_tag": ["role=cache"]},
    "placement_rules": [
        {"resource": "virtual_machine", "operator": "has_not", "tags": {"app": "a-7"}, "within": "rack"},
        {"resource": "virtual_machine", "operator": "has", "tags": {"role": "web"}, "within": "zone"},
    ],
}
SIZE = {"cpus": 2, "memory_mb": 4096, "disk_gb": 20}


def records(count: int) -> list[NodeRecord]:
    """Nodes of one size in different states of use, so that every band has some and every stage drops some."""
    found = []
    for number in range(count):
        used = Amounts(number % 190, (number * 37) % 700_000, (number * 11) % 3900, number % 90)
        row = CapacityRow(limits=Limits(186, 782_336, 3980, None), used=used, expected_demand=Decimal(number % 50) / 10)
        node = NodeRecord(
            name=f"node-{number:05d}",
            node_id=number + 1,
            sample_at_us=NOW_US - (number % 100) * 1_000_000,
            metrics={**METRICS, "cpu_load_1": (number % 60) / 1.0},
            capacity=row,
            labels={
                "rack": f"rack-{number // 40}",
                "zone": f"zone-{number % 5}",
                "disk": "hdd" if number % 3 == 0 else "nvme",
            },
            region="us" if number % 11 == 0 else "eu",
            arch="arm64" if number % 13 == 0 else "amd64",
            backend="libvirt",
        )
        found.append(replace(node, scheduling="cordoned") if number % 97 == 0 else node)
    return found


def neighbours(count: int) -> list[InstanceRecord]:
    """Return two tagged instances per node, half of them in the requesting namespace."""
    return [
        InstanceRecord(
            uuid=f"instance-{number:06d}",
            namespace=f"tenant-{1 if number % 2 else number % 50}",
            node=f"node-{number // 2:05d}",
            tags={"role": ("db", "web", "cache")[number % 3], "app": f"a-{number % 400}"},
            amounts=Amounts(1, 1024, 10, 1),
        )
        for number in range(2 * count)
    ]


@dataclass(frozen=True, slots=True)
class Times:
    """Milliseconds of processor time of each call, in ascending order."""

    ascending: Sequence[float]

    @property
    def p50(self) -> float:
        return self.ascending[len(self.ascending) // 2]


def timed(calls: Iterator[Callable[[], object]]) -> Times:
    """Time each call, excluding the iterator's setup work."""
    times = []
    for call in calls:
        started = time.thread_time()
        call()
        times.append((time.thread_time() - started) * 1000)
    return Times(sorted(times))


def asked(view: ClusterView, request: PlacementRequest, times: int) -> Iterator[Callable[[], object]]:
    for seed in range(times):
        # Advance the time, as in the service, so that nothing is reused from the previous decision.
        view.now_us = NOW_US + seed
        yield lambda seed=seed: _ranked(request, view, seed)  # type: ignore[misc]


def _ranked(request: PlacementRequest, view: ClusterView, seed: int) -> None:
    decision = decide(request, view, seed)
    assert decision.ranked_indices.size, decision.summary


def decisions_ms(count: int) -> dict[str, float]:
    """Time decisions on `count` nodes, each on a view that has just changed."""
    view = ClusterView.from_records(records(count), EXAMPLE_CONFIG, NOW_US, neighbours(count))
    times = DECISIONS if count < 100_000 else DECISIONS // 2
    plain = timed(asked(view, parse_placement_request(SIZE), times))
    request = parse_placement_request({**SIZE, **CONSTRAINTS})
    _ranked(request, view, 0)
    constrained = timed(asked(view, request, times))
    relabelled = timed(_after_new_labels(view, request))
    return {
        "plain": plain.p50,
        "constrained": constrained.p50,
        "fastest constrained": constrained.ascending[0],
        "relabelled": relabelled.p50,
    }


def _after_new_labels(view: ClusterView, request: PlacementRequest) -> Iterator[Callable[[], object]]:
    for number, node in enumerate(records(CHANGES)):
        view.update_records([replace(node, labels={**node.labels, "rack": f"moved-{number}"})])
        yield partial(_ranked, request, view, number)


def trace_file() -> Path:
    return Path(os.environ.get("FLEET_TEST_TRACES", "traces")) / TRACE


def gpu_stage_ms() -> float:
    """Return the median of the slowest kind of request. The cards of one node change before each call."""
    path = trace_file()
    cards = [(node.gpus, node.gpu_model) for node in read_nodes(path)] if path.is_file() else list(MADE_UP)
    nodes = [replace(node, gpu=inventory(number, *cards[number])) for number, node in enumerate(records(len(cards)))]
    view = ClusterView.from_records(nodes, EXAMPLE_CONFIG, NOW_US)
    requests = [parse_placement_request({**SIZE, **form}) for form in GPU_ASKS]
    return max(timed(_judged(view, request, nodes)).p50 for request in requests)


def _judged(
    view: ClusterView, request: PlacementRequest, nodes: Sequence[NodeRecord]
) -> Iterator[Callable[[], object]]:
    holders = cycle(node for node in nodes if node.gpu is not NO_GPUS)
    for node in islice(holders, DECISIONS):
        view.update_gpus({node.node_id: replace(node.gpu, used=0)})
        frame = view.frame
        query = PlacementQuery.of(request, frame)
        yield lambda query=query, frame=frame: gpu.drops(query, frame)  # type: ignore[misc]


def inventory(number: int, count: int, model: str) -> GpuInventory:
    """A node's cards in one of four forms: by uuid (most), counted, cut into slices, and slices only counted."""
    if not count:
        return NO_GPUS
    held = number % (count + 1)
    if number % 10 == 0:
        return GpuInventory(count=count, used=held, kind=model)
    if number % 10 == 1 and count == 8:
        return GpuInventory(profiles={"1g.10gb": 56}, profiles_used={"1g.10gb": 7 * held}, kind=model)
    cut = number % 10 == 2 and count == 8
    devices = tuple(
        GpuDevice(f"GPU-{number}-{at}", f"NVIDIA {model}", mig_capable=count == 8, mig_mode=cut,
                  bound_to="somebody" if at < held and not cut else None)
        for at in range(count)
    )  # fmt: skip
    slices = tuple(
        MigInstance(f"MIG-{number}-{at}", "1g.10gb", parent_gpu_uuid=f"GPU-{number}-{at // 7}",
                    bound_to="somebody" if at < 7 * held else None)
        for at in range(7 * count if cut else 0)
    )  # fmt: skip
    return GpuInventory(devices=devices, instances=slices)
