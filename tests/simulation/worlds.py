"""Small worlds for the simulator."""

from collections.abc import Sequence
from decimal import Decimal
from itertools import takewhile
from typing import Any

from fleet.model.cluster_config import ClusterConfig
from fleet.simulation.run import RunResult, Simulation
from fleet.simulation.scenario import SECOND_US, Arrival, InstanceShape, Mix, NodeSpec, Scenario, poisson_arrivals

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
