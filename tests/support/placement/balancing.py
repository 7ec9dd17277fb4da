"""Uneven fleets, and the steepest descent as an oracle for the rebalance planner. The two share no code."""

from functools import cache
from random import Random

import numpy as np

from fleet.placement.moves.loads import Balance
from tests.support.placement.move_planning import World, request_for

# kind of fleet, nodes, and the numbers of moves after which the planner is compared with the descent
COMPARISONS = (
    ("skew", 20, (5, 10)),
    ("grow", 20, (10, 20)),
    ("skew", 100, (50, 100)),
    ("grow", 100, (100,)),
    ("mixed", 100, (100,)),
    ("skew", 300, (100, 300)),
)

_request = cache(request_for)


def uneven_fleet(kind: str, nodes: int, seed: int) -> World:
    """Nodes have 64 or 96 vCPUs and 5 GiB for each. Guests have 1 to 8 vCPUs and 2, 4 or 8 GiB for each.

    skew: loads from 15 to 95 %. grow: a fifth of the nodes are empty, and the others are 65 to 85 % full.
    mixed: like skew, but each node holds only CPU-heavy or only memory-heavy guests.
    """
    random = Random(seed)
    world = World()
    for number in range(nodes):
        cpu_limit = random.choice((64, 96))
        node = world.add_node(cpu_limit, cpu_limit * 5 * 1024)
        if kind == "grow" and number >= nodes * 4 // 5:
            continue
        load = random.uniform(0.65, 0.85) if kind == "grow" else random.uniform(0.15, 0.95)
        ratios = (random.choice((2, 8)),) if kind == "mixed" else (2, 4, 8)
        free_cpus = load * cpu_limit
        free_gb = free_cpus * 5
        while True:
            cpus = random.choice((1, 2, 4, 8))
            memory_gb = cpus * random.choice(ratios)
            free_cpus -= cpus
            free_gb -= memory_gb
            if min(free_cpus, free_gb) < 0:
                break
            world.add(node, _request(cpus, memory_gb * 1024))
    return world


def uses(world: World) -> np.ndarray:
    """Return each node's used share of vCPUs and of memory."""
    frame = world.frame()
    return (frame.used[:2] / frame.limits[:2]).T


def descent(world: World, moves: int) -> list[Balance]:
    """Return the figures after each move. Each is the one that most lowers the sum of (use - mean use)²."""
    limits = np.array([(limit.cpus, limit.memory_mb) for _, limit in world.nodes])
    records = [resident.record for resident in world.residents.values()]
    shapes, shape_of = np.unique(
        [(record.amounts.cpus, record.amounts.memory_mb) for record in records], axis=0, return_inverse=True
    )
    held = np.zeros((len(shapes), len(limits)), dtype=int)  # guests by shape and node
    np.add.at(held, (shape_of.ravel(), [int(record.node[1:]) for record in records]), 1)
    shares = shapes[:, None] / limits  # by shape, node and resource
    figures = []
    for _ in range(moves):
        use = held.T @ shapes / limits
        distance = use - use.mean(axis=0)
        leaving = np.where(held > 0, (shares**2 - 2 * distance * shares).sum(axis=2), np.inf)
        arriving = np.where((use + shares <= 1).all(axis=2), (shares**2 + 2 * distance * shares).sum(axis=2), np.inf)
        change = leaving[:, :, None] + arriving[:, None, :]  # by shape, source and destination
        for share in np.moveaxis(shares, 2, 0):  # between unequal nodes, a move also shifts the mean
            change -= (share[:, None, :] - share[:, :, None]) ** 2 / len(limits)
        shape, source, to = np.unravel_index(change.argmin(), change.shape)
        if change[shape, source, to] < 0:
            held[shape, source] -= 1
            held[shape, to] += 1
        use = held.T @ shapes / limits
        figures.append(Balance(float(use.max(axis=1).std()), *use.std(axis=0).tolist()))
    return figures
