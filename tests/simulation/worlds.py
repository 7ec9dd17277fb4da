"""Small worlds for the simulator."""

from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from itertools import takewhile
from typing import Any

from fleet.model.config.cluster_config import ClusterConfig
from fleet.simulation.run import RunResult, Simulation
from fleet.simulation.scenario import SECOND_US, Arrival, InstanceShape, Mix, NodeSpec, Scenario, fill, poisson_arrivals

# Ratios of one and no demand clause, so a node offers exactly its physical capacity.
PLAIN = ClusterConfig(
    cpu_overcommit_ratio=Decimal(1), ram_overcommit_ratio=Decimal(1), scheduler_target_load=Decimal(0)
)
SMALL = InstanceShape("small", 1, 1024, 10)
LARGE = InstanceShape("large", 4, 8192, 40)
MIX = ((SMALL, 3), (LARGE, 1))


def machines(count: int, **other: Any) -> list[NodeSpec]:
    given = {"cpus": 16, "memory_mb": 16384, "disk_gb": 200} | other
    return [NodeSpec(f"n{number:03d}", **given) for number in range(count)]


def at_once(shape: InstanceShape, count: int, *, at_us: int = SECOND_US) -> list[Arrival]:
    return [Arrival(index, at_us, shape) for index in range(count)]


def a_load(seed: int, *, rate: float, seconds: int, life_s: int = 60, mix: Mix = MIX, sleepy: int = 0) -> list[Arrival]:
    arrivals = poisson_arrivals(
        seed, mix, rate, lifetimes="exponential", mean_us=life_s * SECOND_US, sleepy_percent=sleepy
    )
    return list(takewhile(lambda arrival: arrival.at_us <= seconds * SECOND_US, arrivals))


def simulate(scenario: Scenario, strategy: str) -> RunResult:
    return Simulation(scenario, strategy).run()


def a_world(found: Sequence[Arrival], nodes: Sequence[NodeSpec], **other: Any) -> Scenario:
    return Scenario(nodes=nodes, arrivals=found, **({"config": PLAIN} | other))


def mixed_gpu_world(seed: int, *, racks: int) -> Scenario:
    """Four GPU models and nodes without GPUs. Half of the GPU requests name a kind, and they ask for 125 % in all."""
    rack = (
        (3, {"cpus": 192, "memory_mb": 2048 * 1024, "gpus": 8, "gpu_model": "NVIDIA H100 80GB HBM3"}),
        (5, {"cpus": 64, "memory_mb": 512 * 1024, "gpus": 4, "gpu_model": "AMD Instinct MI210"}),
        (9, {"cpus": 48, "memory_mb": 256 * 1024, "gpus": 4, "gpu_model": "NVIDIA L40S"}),
        (6, {"cpus": 24, "memory_mb": 96 * 1024, "gpus": 1, "gpu_model": "NVIDIA A16"}),
        (4, {"cpus": 64, "memory_mb": 256 * 1024}),
    )
    sizes = [size for _ in range(racks) for count, size in rack for _ in range(count)]
    nodes = [NodeSpec(f"n{number:03d}", disk_gb=8000, **size) for number, size in enumerate(sizes)]
    mix = [(InstanceShape("no GPU", cpus, cpus * 4096, 40), 100) for cpus in (2, 4, 8, 16)]
    kinds = {"": (10, 8), "h100": (4, 8), "mi210": (3, 4), "l40s": (2, 4), "a16": (1, 1)}  # weight, most GPUs
    for kind, (kind_weight, most) in kinds.items():
        for gpus, weight in ((1, 24), (2, 6), (4, 3), (8, 1)):
            for cpus, memory_gb in ((4, 24), (6, 48), (10, 40)) if gpus <= most else ():
                shape = InstanceShape("GPU", gpus * cpus, gpus * memory_gb * 1024, 100)
                mix.append((replace(shape, gpus=gpus, gpu_kinds=(kind,) if kind else ()), kind_weight * weight))
    arrivals = fill(poisson_arrivals(seed, mix, 2, lifetimes="forever"), nodes, 125, "gpus")
    return Scenario(nodes=nodes, arrivals=list(arrivals), config=PLAIN, seed=seed)
