"""Groups are created among moves, deletes and dying nodes."""

from tests.overlap.runs import explore, shrink
from tests.overlap.themes import GROUPS
from tests.support.scale.sizes import sized


def test_groups_break_no_invariant():
    lines = []
    for seed in range(sized(3, soak=40)):
        run = explore(seed, GROUPS)
        assert run.violation is None, shrink(run).report()
        lines += run.lines
    assert any(line.startswith("create_group ") for line in lines)
