"""The pressure detector."""

from typing import Any

import pytest

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes import pressure
from fleet.model.nodes.load import NodeLoad

STARVED = NodeLoad(cpu_capacity=4, cpu_busy=4, guests_cpu_use=4, guests_cpu_wait=4)
TIGHT = STARVED._replace(guests_cpu_wait=0.3)
CALM = STARVED._replace(guests_cpu_wait=0)
LONE = NodeLoad(cpu_capacity=1, cpu_busy=1, guests_cpu_use=0.6, guests_cpu_wait=0.4)


@pytest.mark.parametrize(
    ("minutes", "causes"),
    [
        ([STARVED] * 4, ()),
        ([STARVED] * 5, ("cpu",)),
        ([STARVED, CALM] * 20, ()),
        ([STARVED._replace(cpu_busy=2)] * 9, ()),
        ([TIGHT] * 9, ()),
        ([STARVED] * 5 + [TIGHT] * 9, ("cpu",)),
        ([STARVED] * 5 + [CALM], ("cpu",)),
        ([STARVED] * 5 + [LONE] * 2, ()),
        ([STARVED] * 5 + [NodeLoad()] * 2, ()),
        ([NodeLoad(pressure_memory=0.2)] * 5, ("memory",)),
        ([NodeLoad(swap_in_bytes_per_second=2**23)] * 5, ("memory",)),
    ],
)
def test_pressure_after_a_sample_each_minute(minutes: list[NodeLoad], causes: tuple[str, ...]) -> None:
    state: dict[str, Any] = {}
    for load in minutes:
        state = pressure.advance(state, load, 60, ClusterConfig())
    assert pressure.causes_of(state) == causes


def test_gap_is_no_evidence() -> None:
    assert pressure.advance({}, STARVED, 3600, ClusterConfig()) == {}
