"""The pressure detector, and placement around pressed nodes."""

from typing import Any

import pytest

from fleet.model import pressure
from fleet.model.cluster_config import ClusterConfig
from fleet.model.load import NodeLoad
from fleet.model.request import PlacementRequest
from fleet.placement.choice import as_tried
from fleet.placement.cluster_view import ClusterView
from fleet.placement.formats import document, record
from fleet.placement.pipeline import decide
from fleet.placement.stage import own_strategies
from tests.documents import a_document, a_node, a_request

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


@pytest.mark.parametrize("strategy", own_strategies())
def test_pressed_node_follows_one_over_its_load_target_also_in_a_replay(strategy: str) -> None:
    pressed = a_node(name="pressed")
    pressed["metrics"]["under_cpu_pressure"] = True
    live = ClusterView(document.read_document(a_document(pressed, a_node(name="loaded", cpu_load_1=500))))
    stored = record.decode(record.encode_base(live))
    exported = ClusterView(document.read_document(document.write_document(live.frame)))

    for view in (live, stored, exported):
        decision = decide(PlacementRequest(**a_request(strategy=strategy)), view, 1)
        assert as_tried(decision).ranked == ("loaded", "pressed")
