"""The step `freeze` reaches each end of an automatic fencing."""

import pytest

from tests.overlap.runs import play


@pytest.mark.parametrize(
    ("storage", "trouble", "home"),
    [("nfs", "", "n2"), ("nfs", "failing", "n1"), ("nfs", "deposed", "n1"), ("", "", "n1")],
)
def test_guest_of_frozen_node_moves_only_after_a_power_cut(storage, trouble, home):
    script = f"""
        node n1 2 {storage}
        create a
        run n1 a.create
        node n2 2 {storage}
        freeze n1 {trouble}
        lead
    """
    assert play(script) == {"a": f"running on {home}"}
