"""Remembers the recent requests and condenses them into a mix. The service and the simulation share it.

- A request that no empty node could take is left out, because no placement can keep room for it.
- Callers leave out requests for dedicated cores or huge pages. Their room is in cells, which a shape cannot describe.
- A namespace fills at most half of the memory, and its n requests together weigh the root of n. So one tenant cannot
  crowd out the others.
- Requests for the same GPUs form a group. A mean would hide rare large requests, so the most uneven groups are split.
- Each kind of GPU is also a shape without vCPUs and memory: a card next to few free vCPUs still serves small requests.
- Each model in the fleet counts as requested once, so rare cards are spared before the first request names them.
"""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable, Mapping
from math import isqrt
from typing import Final, NamedTuple

import numpy as np

from fleet.model.hardware.gpu_inventory import GpuRequest
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.mix import SHAPES_MAX, Mix, Shape, Weighted

REFRESH_SECONDS: Final = 1  # how often a process adds the new requests
AGE_MAX_US: Final = 30 * 86_400 * 1_000_000
PER_NAMESPACE_MAX: Final = 4000
REQUESTS_MAX: Final = 2 * PER_NAMESPACE_MAX
KINDS_CHECKED_MAX: Final = 32  # per namespace and refresh; each new kind is compared with all models
SHAPES_PER_CHANGE: Final = 50  # a mix of 500 different shapes is built again after 10 changes
GROUPS_MAX: Final = 24
GPU_REQUESTS_MAX: Final = 20  # leaves some groups for splitting
KINDS_MAX: Final = SHAPES_MAX - GROUPS_MAX
WEIGHT_UNIT: Final = 1024
# How much an uneven amount counts when groups are split. Disks vary most, and are seldom what a node lacks.
IMPORTANCE: Final = {"cpus": 4, "memory_mb": 4, "disk_gb": 1}


class RecentRequest(NamedTuple):
    instance: str  # a request that waits or is redirected is decided again, and counts once
    namespace: str
    at_us: int
    shape: Shape


class RecentRequests:
    def __init__(self) -> None:
        self._requests: OrderedDict[str, RecentRequest] = OrderedDict()  # by instance, oldest first
        self._instances: defaultdict[str, OrderedDict[str, None]] = defaultdict(OrderedDict)  # by namespace
        self._counts: defaultdict[str, Counter[Shape]] = defaultdict(Counter)  # by namespace
        self._changes = 0  # since the mix was built
        self._mix: Mix = ()

    def update(self, requests: Iterable[RecentRequest], frame: FleetColumns) -> Mix:
        """Add requests, oldest first, and return the mix."""
        new = [request for request in requests if request.instance not in self._requests]
        for request in _possible(new, frame):
            self._remember(request)
        while self._requests:
            oldest = next(iter(self._requests.values()))
            if len(self._requests) <= REQUESTS_MAX and frame.now_us - oldest.at_us <= AGE_MAX_US:
                break
            self._forget(oldest.instance)
        # Building takes time for each different shape, and so many shapes hardly change with one request.
        shapes = sum(len(counts) for counts in self._counts.values())
        if self._changes > shapes // SHAPES_PER_CHANGE or not self._mix:
            self._mix = _condensed(self._counts, frame.gpus.kinds())
            self._changes = 0
        return self._mix

    def _remember(self, request: RecentRequest) -> None:
        if request.instance in self._requests:
            return
        self._requests[request.instance] = request
        self._counts[request.namespace][request.shape] += 1
        self._changes += 1
        instances = self._instances[request.namespace]
        instances[request.instance] = None
        if len(instances) > PER_NAMESPACE_MAX:
            self._forget(next(iter(instances)))

    def _forget(self, instance: str) -> None:
        request = self._requests.pop(instance)
        del self._instances[request.namespace][instance]
        counts = self._counts[request.namespace]
        counts[request.shape] -= 1
        if not counts[request.shape]:
            del counts[request.shape]
        if not counts:
            del self._counts[request.namespace]
            del self._instances[request.namespace]
        self._changes += 1


def _possible(requests: Iterable[RecentRequest], frame: FleetColumns) -> Iterable[RecentRequest]:
    """Yield the requests that some node could take if it were empty."""
    sample = frame.sample
    most_cpus = np.minimum(frame.limits[0], sample.column("cpu_max_per_instance"))
    most_memory_mb = np.minimum(frame.limits[1], frame.offered_memory)
    most_memory_mb -= frame.config.instance_overhead_mb
    kinds: defaultdict[str, set[tuple[str, str]]] = defaultdict(set)  # by namespace
    fits: dict[Shape, bool] = {}
    for request in requests:
        shape = request.shape
        if not shape.gpus:  # a kind has no effect then
            shape = Shape(shape.cpus, shape.memory_mb, shape.disk_gb)
        elif (shape.gpu_kind, shape.gpu_profile) not in kinds[request.namespace]:
            if len(kinds[request.namespace]) >= KINDS_CHECKED_MAX:
                continue
            kinds[request.namespace].add((shape.gpu_kind, shape.gpu_profile))
        if shape not in fits:
            nodes = (most_cpus >= shape.cpus) & (most_memory_mb >= shape.memory_mb) & (frame.limits[2] >= shape.disk_gb)
            if shape.gpus:
                nodes &= frame.gpus.owned(shape.gpu_request) >= shape.gpus
            fits[shape] = bool(nodes.any())
        if fits[shape]:
            yield request._replace(shape=shape)


def _condensed(counts: Mapping[str, Counter[Shape]], models: Iterable[str]) -> Mix:
    weights: Counter[Shape] = Counter()
    gpu_requests: list[Counter[Shape]] = []  # these two have an entry for each namespace
    kinds: list[Counter[Shape]] = []
    for shapes in counts.values():
        unit = WEIGHT_UNIT * WEIGHT_UNIT // isqrt(shapes.total() * WEIGHT_UNIT)
        by_gpus: Counter[tuple[int, str, str]] = Counter()
        for shape, count in shapes.items():
            weights[shape] += count * unit
            by_gpus[shape.gpus, shape.gpu_kind, shape.gpu_profile] += count * unit
        gpu_requests.append(Counter())
        kinds.append(Counter())
        for (gpus, kind, profile), weight in by_gpus.items():
            gpu_requests[-1][Shape(gpus=gpus, gpu_kind=kind, gpu_profile=profile)] = weight
            if kind or profile:
                kinds[-1][Shape(gpus=1, gpu_kind=kind, gpu_profile=profile)] += gpus * weight

    groups: dict[GpuRequest, Weighted] = {shape.gpu_request: [] for shape in _in_turns(gpu_requests, GPU_REQUESTS_MAX)}
    for shape, weight in sorted(weights.items()):
        groups.get(shape.gpu_request, []).append((shape, weight))

    demand = _in_turns(kinds, KINDS_MAX)
    requests = sum(shapes.total() for shapes in counts.values())
    one_request = weights.total() // requests if requests else 1
    for model in sorted(models):
        card = Shape(gpus=1, gpu_kind=model)
        if card in demand or len(demand) < KINDS_MAX:
            demand[card] = demand.get(card, 0) + one_request
    return (*_split([_Group(members) for members in groups.values()]), *demand.items())


def _in_turns(by_namespace: Iterable[Counter[Shape]], limit: int) -> dict[Shape, int]:
    """Choose the heaviest shape of every namespace, then the second of each, and so on. Return their total weights."""
    turns: dict[Shape, int] = {}
    totals: Counter[Shape] = Counter()
    for weights in by_namespace:
        totals.update(weights)
        for turn, shape in enumerate(sorted(sorted(weights), key=weights.__getitem__, reverse=True)):
            turns[shape] = min(turn, turns.get(shape, turn))
    chosen = sorted(turns, key=lambda shape: (turns[shape], -totals[shape], shape))[:limit]
    return {shape: totals[shape] for shape in chosen}


class _Group:
    """Shapes with the same GPUs. `unevenness` says how far the largest lies above the mean, in `dimension`."""

    def __init__(self, members: Weighted) -> None:
        self.members = members
        self.weight = sum(weight for _, weight in members)
        self.unevenness = 0
        self.dimension = ""
        self.boundary = 0
        means = {}
        for dimension, importance in IMPORTANCE.items():
            total = sum(getattr(shape, dimension) * weight for shape, weight in members)
            means[dimension] = -(-total // self.weight)
            largest = max(getattr(shape, dimension) for shape, _ in members)
            excess = (largest * self.weight - total) * 1000 // max(1, total)
            unevenness = excess * importance * isqrt(self.weight)
            if unevenness > self.unevenness:
                self.unevenness = unevenness
                self.dimension = dimension
                self.boundary = isqrt(largest * total // self.weight)  # the geometric middle of mean and largest
        self.mean = members[0][0]._replace(cpus=means["cpus"], memory_mb=means["memory_mb"], disk_gb=means["disk_gb"])


def _split(groups: list[_Group]) -> Weighted:
    """Split the most uneven group until there are enough. Return the mean and the weight of each."""
    while groups and len(groups) < GROUPS_MAX:
        uneven = max(groups, key=lambda group: group.unevenness)
        if not uneven.unevenness:
            break
        small: Weighted = []
        large: Weighted = []
        for shape, weight in uneven.members:
            part = large if getattr(shape, uneven.dimension) > uneven.boundary else small
            part.append((shape, weight))
        groups.remove(uneven)
        groups += [_Group(small), _Group(large)]
    return sorted((group.mean, group.weight) for group in groups)
