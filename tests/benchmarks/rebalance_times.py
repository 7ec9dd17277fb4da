"""One plan for an uneven fleet. The peer runs its own version of this module."""

import time
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

from fleet.model.request import PlacementRequest
from fleet.placement.moves.layout import Layout
from fleet.placement.moves.rebalance import plan_rebalance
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


def timed_plan(nodes: int) -> dict[str, Any]:
    """The peak memory is that of the whole process."""
    world = uneven(nodes)
    frame = world.frame()
    started = time.process_time()
    made = plan_rebalance(Layout(frame, world.residents.values()), min_gain_percent=20, max_moves=len(world.residents))
    seconds = time.process_time() - started
    peak_kb = int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])
    summary = f"{len(made.moves):,} moves, imbalance {made.imbalance_before:.1%} to {made.imbalance_after:.1%}"
    return {"seconds": seconds, "peak_mb": peak_kb * 1024 / 10**6, "summary": summary}
