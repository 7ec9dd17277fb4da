"""The rebalance planner alone: its time and memory, and how good a limited plan is."""

import math
import time
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from multiprocessing import get_context
from pathlib import Path
from random import Random

from fleet.model.request import PlacementRequest
from fleet.placement.moves.layout import Layout
from fleet.placement.moves.rebalance import plan_rebalance
from tests.benchmarks.figures import Figure
from tests.support.placement.balancing import COMPARISONS, descent, uneven_fleet
from tests.support.placement.move_planning import World, request_for

INSTANCES_PER_NODE = 10


@cache
def _request(cpus: int, gb_per_cpu: int, app: int | None) -> PlacementRequest:
    tags = {"app": str(app)}
    rule = {"resource": "virtual_machine", "operator": "has_not", "tags": tags, "within": "rack"}
    more = {} if app is None else {"tags": tags, "placement_rules": [rule]}
    return request_for(cpus, cpus * gb_per_cpu * 1024, disk_gb=20, **more)


def uneven(nodes: int) -> World:
    """Half of the nodes hold all instances. Every tenth instance avoids the racks of about three others."""
    random, world = Random(1), World()
    for number in range(nodes):
        cpus = random.choice((128, 192))
        world.add_node(cpus, cpus * 6144, labels={"rack": f"r{number // 20}"})
    for number in range(nodes * INSTANCES_PER_NODE):
        app = random.randrange(nodes // 4) if random.random() < 0.1 else None
        world.add(f"n{number % (nodes // 2)}", _request(random.choice((1, 2, 4, 8)), random.choice((2, 4, 8)), app))
    return world


def _plan(nodes: int) -> tuple[float, float, str]:
    world = uneven(nodes)
    frame, started = world.frame(), time.process_time()
    plan = plan_rebalance(Layout(frame, world.residents.values()), min_gain_percent=20, max_moves=len(world.residents))
    seconds = time.process_time() - started
    peak_kb = int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])
    detail = f"{len(plan.moves):,} moves, imbalance {plan.imbalance_before:.1%} to {plan.imbalance_after:.1%}"
    return seconds, peak_kb * 1024 / 10**6, detail


def planner() -> list[Figure]:
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:  # a new process, so that its peak memory is the plan's
        (seconds, peak_mb, detail), (large, _, large_detail) = pool.map(_plan, (1000, 10_000))
    name, n_log_n = "rebalance plan, 1,000 nodes, 10,000 instances", round(10 * math.log(10_000, 1000), 1)
    return [
        Figure(name=name, value=seconds, unit="s", below=10, detail=detail),
        Figure(name=f"{name}, peak memory", value=peak_mb, unit="MB", below=500),
        Figure(name="rebalance plan, 10,000 nodes, 100,000 instances", value=large, unit="s", detail=large_detail),
        Figure(name="rebalance plan, 10,000 against 1,000 nodes", value=large / seconds, unit="times", below=n_log_n),
    ]


def against_descent() -> list[Figure]:
    """Each figure is that of the worst of three fleets."""
    figures = []
    for kind, nodes, move_counts in COMPARISONS:
        worlds = [uneven_fleet(kind, nodes, seed) for seed in (1, 2, 3)]
        descents = [descent(world, max(move_counts)) for world in worlds]
        for moves in move_counts:
            plans = [plan_rebalance(world.layout(), min_gain_percent=5, max_moves=moves) for world in worlds]
            pairs = [
                (plan.imbalance_after, oracle[moves - 1].imbalance)
                for plan, oracle in zip(plans, descents, strict=True)
            ]
            planned, descended = max(pairs, key=lambda pair: pair[0] - pair[1])
            figures.append(
                Figure(
                    name=f"imbalance above the steepest descent, {nodes} nodes, {kind}, {moves} moves",
                    value=100 * (planned - descended),
                    unit="points",
                    at_most=1,
                    detail=f"{planned:.1%} against {descended:.1%}",
                )
            )
    return figures


def mixed_spreads() -> list[Figure]:
    """Whole plans for 100 nodes that each hold only CPU-heavy or only memory-heavy guests."""
    world = uneven_fleet("mixed", 100, 1)
    descended = descent(world, len(world.residents))[-1].memory_spread
    figures = []
    for min_gain in (20, 5, 0):
        plan = plan_rebalance(world.layout(), min_gain_percent=min_gain, max_moves=10_000)
        figures.append(
            Figure(
                name=f"spread of memory use after a whole plan, 100 nodes, mixed, minimum gain {min_gain} %",
                value=100 * plan.after.memory_spread,
                unit="points",
                at_most=None if min_gain else round(100 * descended + 1, 1),
                detail=f"from {plan.before.memory_spread:.1%} in {len(plan.moves)} moves; descent {descended:.1%}",
            )
        )
    return figures
