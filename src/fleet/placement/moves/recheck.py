"""Judges one move of a rebalance when it is about to start. The fleet may have changed since it was planned.

Capacity is left to the migration, which knows whether a refusal may pass.
"""

from collections.abc import Mapping
from typing import Final

import numpy as np

from fleet.placement.moves.cpu_demand import CpuDemand, Reading
from fleet.placement.moves.layout import Layout
from fleet.placement.moves.loads import Loads
from fleet.placement.moves.relief import Obstacle

_NOT_CLEAR: Final = "the destination would now come close to pressure"


def why_needless(layout: Layout, instance: int, to: int, min_gain_percent: float) -> str | None:
    """Judge a move that was to even out the load."""
    loads = Loads(layout)
    source = layout.origin[instance]
    size = layout.sizes[instance, :2]
    for at in (source, to):
        if not loads.counted[at]:
            return f"node {layout.nodes.names[at]} is not schedulable"
    if loads.after(to, size) > loads.ceiling(source, min_gain_percent):
        return f"the move no longer has a gain of {min_gain_percent:g} %"
    added_unevenness = loads.cost(source, -size) + loads.cost(to, size)
    if added_unevenness >= 0 or not loads.suits_imbalance(source, to, size, min_gain_percent):
        return "the move no longer evens out the load"
    return None


def why_pressing(layout: Layout, instance: int, to: int, readings: Mapping[str, Reading]) -> str | None:
    """The layout needs the instances of the destination."""
    return None if CpuDemand(layout, readings, is_cautious=False).clear_with(instance)[to] else _NOT_CLEAR


def why_no_relief(obstacle: Obstacle) -> str:
    """Say what an obstacle means for a single move."""
    return {
        Obstacle.NOT_SCHEDULABLE: "the instance's node is not schedulable",
        Obstacle.NO_ROOM: "the destination can no longer take the instance",
        Obstacle.NOT_CLEAR: _NOT_CLEAR,
        Obstacle.RULES: "the move would now break a rule or lower an affinity",
        Obstacle.RESERVE: "the move is no longer proven to keep the failure reserve",
    }.get(obstacle, "by the latest figures, the move relieves no pressure")


def why_no_repair(layout: Layout, instance: int, owner: int) -> str | None:
    """Judge a move that was to repair a constraint of `owner`."""
    if not layout.broken(owner):
        return "the constraint holds again"
    if instance != owner and instance not in layout.neighbours(layout.residents[owner].request):
        return "the constraint no longer refers to the instance"
    return None


def why_harmful(layout: Layout, instance: int, to: int, *, is_repair: bool) -> str | None:
    """Judge the rules. The layout needs the instances that the mover and its watchers can see."""
    allowed, affinity_changes = layout.scored_within_rules(instance, np.array([to]))
    if not len(allowed):
        return "the destination no longer satisfies the instance's rules"
    if affinity_changes[0] < 0 and not is_repair:
        return "the move would now lower the instance's affinity score"
    if layout.disturbs(instance, to):
        return "the move would now break a constraint of another instance"
    return None
