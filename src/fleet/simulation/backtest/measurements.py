"""What nodes would measure with other guests, fitted to what they did measure.

Placement reads free memory, free disk and load as well as the ledger. With overcommit, these often refuse first.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from fleet.model.nodes.node import NodeRecord
from fleet.placement.columns import UNKNOWN, Floats, Ints
from fleet.placement.fleet_columns import FleetColumns
from fleet.simulation.scenario import SECOND_US

SAMPLE_PERIOD_US: Final = 60 * SECOND_US
DAEMON_PERIOD_US: Final = 5 * SECOND_US  # sf-resources publishes this soon after a guest comes or goes
DAEMON_METRIC: Final = "cpu_schedulable_clamped"  # each of its samples has this
Points = Mapping[str, Mapping[int, tuple[float, float]]]
"""For each node and sample: the amount that its guests had, and the use that it measured."""


@dataclass(frozen=True, slots=True)
class UseLine:
    """A node measures its `base` plus `share` of what its guests have."""

    share: float
    base: Mapping[str, float]

    def bases(self, nodes: Sequence[str]) -> Floats:
        return np.array([self.base.get(node, 0.0) for node in nodes])


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurements:
    load: UseLine
    memory: UseLine
    disk: UseLine
    sampled_at_us: Mapping[str, int]  # one real time for each node, which fixes its rhythm


def sample_period_us(node: NodeRecord) -> int:
    """Return how long a change on the node can stay unmeasured."""
    return DAEMON_PERIOD_US if DAEMON_METRIC in node.metrics else SAMPLE_PERIOD_US


def fit(frames: Iterable[FleetColumns]) -> Measurements:
    """`frames` are cluster views from the window, oldest first."""
    # By resource, node and time. A cluster view learns a sample's time before its figures, so the last sighting counts.
    points: dict[str, dict[str, dict[int, tuple[float, float]]]] = defaultdict(lambda: defaultdict(dict))
    sampled_at_us: dict[str, int] = {}
    for frame in frames:
        column = frame.sample.column
        load = np.where(frame.counter("cpu_load_1") == UNKNOWN, -1, frame.counter("cpu_load_1") / 1000)
        pairs = {
            "load": (column("cpu_total_instance_vcpus"), load),
            "memory": (
                column("memory_total_instance_actual"),
                _taken(column("memory_max"), column("memory_available")),
            ),
            "disk": (
                frame.counter("used_disk_gb") - frame.counter("pending_disk_gb"),
                _taken(column("disk_total_gb"), column("disk_free_gb")),
            ),
        }
        for at, (node, sampled_us) in enumerate(
            zip(frame.nodes.names, frame.counter("sample_at_us").tolist(), strict=True)
        ):
            if sampled_us == UNKNOWN:
                continue
            sampled_at_us[node] = sampled_us
            for resource, (given, measured) in pairs.items():
                if given[at] >= 0 and measured[at] >= 0:
                    points[resource][node][sampled_us] = (float(given[at]), float(measured[at]))
    return Measurements(
        load=_line(points["load"]),
        memory=_line(points["memory"]),
        disk=_line(points["disk"]),
        sampled_at_us=sampled_at_us,
    )


def _taken(total: Ints, free: Ints) -> Ints:
    """Return -1 where nothing is free: such a sample does not show how much the guests would take."""
    return np.where((total == UNKNOWN) | (free <= 0), -1, total - free)


def _line(points: Points) -> UseLine:
    """Fit by least squares, with one share for all nodes. Without evidence, guests use all that they have."""
    by_node = {node: np.array(list(pairs.values())) for node, pairs in points.items()}
    # Changes on one node show the share without the host's own use. Without any, all use counts as the guests'.
    changes = [pairs - pairs.mean(axis=0) for pairs in by_node.values()]
    share = 1.0
    for evidence in (changes, by_node.values()):
        if squares := sum(float(pairs[:, 0] @ pairs[:, 0]) for pairs in evidence):
            products = sum(float(pairs[:, 0] @ pairs[:, 1]) for pairs in evidence)
            share = min(1.0, max(0.0, products / squares))
            break
    base = {node: max(0.0, float((pairs[:, 1] - share * pairs[:, 0]).mean())) for node, pairs in by_node.items()}
    return UseLine(share, base)
