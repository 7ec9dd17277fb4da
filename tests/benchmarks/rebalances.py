"""The rebalance planner alone: its time and memory, and how good a limited plan is."""

import math
import statistics
from collections.abc import Sequence

from fleet.placement.moves.rebalance import plan_rebalance
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, costs_and_ratio, results_in_turns
from tests.benchmarks.rebalance_times import timed_plan
from tests.support.placement.balancing import COMPARISONS, descent, uneven_fleet
from tests.support.programs.releases import TODAY, Release


def planner(releases: Sequence[Release], rounds: int) -> list[Figure]:
    results = results_in_turns(releases, rounds, timed_plan, 1000)
    seconds = {release: [result["seconds"] for result in own] for release, own in results.items()}
    small = results[FLEET][0]
    [large] = results_in_turns([TODAY], 1, timed_plan, 10_000)[FLEET]
    name = "rebalance plan, 1,000 nodes, 10,000 instances"
    return [
        *costs_and_ratio(name, seconds, "s"),
        Figure(name=f"{name}, peak memory", value=small["peak_mb"], unit="MB", below=500, detail=small["summary"]),
        Figure(
            name="rebalance plan, 10,000 nodes, 100,000 instances",
            value=large["seconds"],
            unit="s",
            detail=large["summary"],
        ),
        Figure(
            name="rebalance plan, 10,000 against 1,000 nodes",
            value=large["seconds"] / statistics.median(seconds[FLEET]),
            unit="times",
            below=round(10 * math.log(10_000, 1000), 1),  # n log n
        ),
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
