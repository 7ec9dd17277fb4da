"""The tasks of the openb trace, packed with `binpack` and then rebalanced, if its files are available."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.loadtest.openb import read_nodes, read_tasks
from fleet.model.hardware.gpu_inventory import GpuInventory
from fleet.placement.columns import LocalCharge
from fleet.placement.moves.rebalance import plan_rebalance
from fleet.placement.pipeline import decide_on
from tests.support.placement.move_planning import World, request_for

OPENB = ("openb_node_list_all_node.csv", "openb_pod_list_default.csv")

pytestmark = [pytest.mark.slow, pytest.mark.soak]


def packed(folder: Path) -> World:
    world = World()
    for node in read_nodes(folder / OPENB[0]):
        world.add_node(node.cpus, node.memory_mb, node.disk_gb, backend="simulated", gpu=GpuInventory(count=node.gpus))
    frame = world.frame()
    for shape in (task.shape for task in read_tasks(folder / OPENB[1])):
        # A task with GPUs stays, so only its size matters. For its cards, `add` would build the whole fleet anew.
        size = request_for(shape.cpus, shape.memory_mb, disk_gb=shape.disk_gb, strategy="binpack")
        request = request_for(shape.cpus, shape.memory_mb, disk_gb=shape.disk_gb, gpus=shape.gpus, strategy="binpack")
        for at in decide_on(request, frame, 0).ranked_indices[:1].tolist():
            world.add(f"n{at}", size, movable=not shape.gpus)
            frame = frame.after(LocalCharge(at, shape.cpus, shape.memory_mb, shape.disk_gb, 1, 0, 0))
            gpus = frame.gpus.inventory(at)
            frame = frame.with_gpus(frame.gpus.replace({at: replace(gpus, used=gpus.used + shape.gpus)}))
    return world


@pytest.mark.timeout(900)
def test_imbalance_decreases_and_a_second_run_plans_no_moves() -> None:
    folder = Path(os.environ.get("FLEET_TEST_TRACES", "traces"))
    if not all((folder / name).exists() for name in OPENB):
        pytest.skip(
            f"the openb trace is not in {folder}; FLEET_TEST_TRACES names the folder with {' and '.join(OPENB)}"
        )
    world = before = packed(folder)

    plan = plan_rebalance(world.layout(), min_gain_percent=20, max_moves=10_000)

    for move in plan.moves:
        world = world.after(move.instance, move.destination)
    frame = world.frame()
    assert (frame.used <= frame.limits).all()
    assert plan.imbalance_after < plan.imbalance_before
    assert not plan_rebalance(world.rested(before).layout(), min_gain_percent=20, max_moves=10_000).moves
    print(
        f"{len(world.residents)} tasks on {len(frame)} nodes: {len(plan.moves)} moves, imbalance "
        f"{plan.imbalance_before:.1%} to {plan.imbalance_after:.1%}"
    )
