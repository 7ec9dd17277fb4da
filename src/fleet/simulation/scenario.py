"""Nodes and workloads, as the simulator, the replay, the demo and the claim exercise use them."""

import math
from bisect import bisect
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate
from typing import Any, Final

import numpy as np

from fleet.model.capacity.resources import Amounts
from fleet.model.config.cluster_config import ClusterConfig
from fleet.placement.seeded_random import SEED_MAX, name_hash, natural_log, uniforms

SECOND_US: Final = 1_000_000
ARRIVALS_MAX: Final = 1_000_000
POLAR_TRIES_MAX: Final = 64  # each fails with a probability of 0.21


@dataclass(frozen=True, slots=True)
class NodeSpec:
    name: str
    cpus: int
    memory_mb: int
    disk_gb: int
    gpus: int = 0
    gpu_model: str = ""
    sleepy_pool: bool = False
    reserved_cpus: int = 0
    reserved_memory_mb: int = 0
    reserved_disk_gb: int = 0
    max_instances: int | None = None

    def metrics(self, allocated: Amounts, load: float, resident_mb: int) -> dict[str, Any]:
        """Return the sample that the node's daemon would publish."""
        return {
            "is_hypervisor": True,
            **dict.fromkeys(("cpu_threads", "cpu_max", "cpu_max_per_instance"), self.cpus),
            **dict.fromkeys(("cpu_load_1", "cpu_load_5", "cpu_load_15"), round(load, 3)),
            **dict.fromkeys(("cpu_foreign_vcpus", "memory_foreign_mb", "disk_foreign_gb"), 0),
            **dict.fromkeys(("instances_total", "instances_active"), allocated.instances),
            "cpu_schedulable": max(1, self.cpus - self.reserved_cpus),
            "cpu_total_instance_vcpus": allocated.cpus,
            "memory_max": self.memory_mb,
            "memory_available": max(0, self.memory_mb - resident_mb),
            "memory_reserved_mb": self.reserved_memory_mb,
            "memory_total_instance_actual": allocated.memory_mb,
            "disk_total_gb": self.disk_gb,
            "disk_free_gb": max(0, self.disk_gb - allocated.disk_gb),
            "disk_reservation_gb": self.reserved_disk_gb,
            "disk_busy_ms_per_second": 0,
            "queue_waiting": 0,
        }


@dataclass(frozen=True, slots=True)
class InstanceShape:
    size_class: str  # refusals are counted under this name
    cpus: int
    memory_mb: int
    disk_gb: int
    gpus: int = 0
    gpu_kinds: tuple[str, ...] = ()  # tried in this order; empty: any kind
    sleepy: bool = False

    @property
    def sizes(self) -> dict[str, Any]:
        """The amounts, named as in a request."""
        return {"cpus": self.cpus, "memory_mb": self.memory_mb, "disk_gb": self.disk_gb, "gpus": self.gpus}

    def __str__(self) -> str:
        kinds = f":{'|'.join(self.gpu_kinds)}" if self.gpu_kinds else ""
        return f"{self.cpus}x{self.memory_mb}x{self.disk_gb}" + (f"+{self.gpus}{kinds}" if self.gpus else "")


Mix = Sequence[tuple[InstanceShape, int]]
"""Shapes with their weights."""


@dataclass(frozen=True, slots=True)
class Arrival:
    index: int
    at_us: int
    shape: InstanceShape
    lifetime_us: int | None = None  # None: the instance stays
    name: str = ""
    shares_gpu: bool = False  # the trace records a fraction of a GPU
    namespace: str = ""  # overrides the namespace of a live run


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """All inputs of a run except the strategy."""

    nodes: Sequence[NodeSpec]
    arrivals: Sequence[Arrival]
    config: ClusterConfig = field(default_factory=lambda: ClusterConfig.from_document({}))
    seed: int = 0
    concurrency: int = 16
    workers: int = 2  # API processes, each with its own cluster view
    wait_us: int = 0  # `wait_for_capacity_seconds` of every request
    until_us: int | None = None  # None: until the last answer and the last departure
    staleness_us: int = 10_000  # the age at which a worker reads the counters again
    sample_period_us: int = 60 * SECOND_US


@dataclass(frozen=True, slots=True)
class KeyedRandom:
    """Random numbers that depend only on the seed and a key, never on earlier draws.

    Request 17 therefore arrives, sleeps and leaves at the same times under every strategy.
    """

    seed: int

    def uniforms(self, count: int, *key: object) -> list[float]:
        """Return draws in (0, 1]."""
        start = name_hash("/".join(map(str, key)))
        hashes = np.array([(start + offset) % 2**64 for offset in range(count)], dtype=np.uint64)
        return list(uniforms(self.seed, hashes).tolist())

    def uniform(self, *key: object) -> float:
        return self.uniforms(1, *key)[0]

    def below(self, bound: int, *key: object) -> int:
        return min(bound - 1, int(self.uniform(*key) * bound))

    def exponential(self, mean: float, *key: object) -> float:
        return -mean * float(natural_log(np.array([self.uniform(*key)]))[0])

    def lognormal(self, mean: float, *key: object) -> float:
        """Return a draw with sigma = 1, by Marsaglia's polar method."""
        median = mean / math.exp(0.5)
        for attempt in range(POLAR_TRIES_MAX):
            x, y = (2.0 * self.uniform(*key, attempt, axis) - 1.0 for axis in "xy")
            square = x * x + y * y
            if 0.0 < square < 1.0:
                return median * math.exp(x * math.sqrt(-2.0 * natural_log(np.array([square]))[0] / square))
        return median

    def subseed(self, *key: object) -> int:
        return name_hash("/".join(map(str, (self.seed, *key)))) & SEED_MAX


def poisson_arrivals(
    seed: int, mix: Mix, rate: float, *, lifetimes: str, mean_us: int = 0, sleepy_percent: int = 0, key: str = "shape"
) -> Iterator[Arrival]:
    """Yield `rate` arrivals a second. `lifetimes` is exponential, lognormal or forever; `key` keys the shape draws."""
    random = KeyedRandom(seed)
    lifetime = {"exponential": random.exponential, "lognormal": random.lognormal, "forever": None}[lifetimes]
    bounds = list(accumulate(weight for _, weight in mix))
    at_us = 0
    for index in range(ARRIVALS_MAX):
        at_us += round(random.exponential(SECOND_US / rate, "gap", index))
        shape, _ = mix[bisect(bounds, random.below(bounds[-1], key, index))]
        if sleepy_percent and random.below(100, "sleepy", index) < sleepy_percent:
            shape = replace(shape, sleepy=True)
        yield Arrival(index, at_us, shape, round(lifetime(mean_us, "life", index)) if lifetime else None)


def fill(arrivals: Iterable[Arrival], nodes: Sequence[NodeSpec], percent: int, resource: str) -> Iterator[Arrival]:
    """Yield arrivals that never leave, until they request `percent` % of the nodes' `cpus` or `gpus`."""
    missing = percent * sum(getattr(node, resource) for node in nodes)
    for arrival in arrivals:
        if missing <= 0:
            return
        missing -= 100 * getattr(arrival.shape, resource)
        yield replace(arrival, lifetime_us=None)
