"""The words for the nodes that a placement ruled out."""

from fleet.placement.choice import as_tried
from fleet.placement.explain.ruled_out import ruled_out
from tests.documents import a_node
from tests.unit.placement.decisions import decision_on


def test_reasons_with_the_same_words_add_up_and_the_largest_comes_first() -> None:
    counts = {
        "scheduling_state": {"cordoned": 2},
        "sufficient_idle_memory": {"over_limit_memory_mb": 2, "below_memory_reservation": 1, "unknown_memory_max": 1},
    }

    assert ruled_out(counts) == " (ruled out: 3 short of memory, 2 cordoned, 1 not fully measured)"
    assert ruled_out({"maintenance": {"in_maintenance": 1}}) == " (ruled out: 1 by the stage maintenance)"
    assert ruled_out({}) == ""


def test_simulated_nodes_do_not_count_as_fitting_for_an_image() -> None:
    nodes = (a_node(name="real", worker=True), a_node(name="sim", backend="simulated"))
    decision = decision_on(*nodes, image="debian", image_needs={})
    expected = "real is the only one of 2 nodes that fits (ruled out: 1 simulated); strategy load-aware: "

    assert as_tried(decision).summary.startswith(expected)
