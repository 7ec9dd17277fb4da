"""The simulation notices a move that breaks a neighbour's rule."""

import pytest

from fleet.placement.stages import neighbour_rules
from tests.overlap.runs import replay

STEPS = ["node n1 2", "neighbour a noisy", "run n1 a.create", "node n2 2", "neighbour b shy", "migrate a"]


@pytest.mark.parametrize("is_protected", [True, False])
def test_migration_to_a_watcher_is_found_unless_the_product_prevents_it(monkeypatch, is_protected):
    if not is_protected:
        monkeypatch.setattr(neighbour_rules, "applies", lambda *_args: False)

    violation = replay(STEPS).violation

    assert (violation and violation.rule) == (None if is_protected else "a neighbour's rule was broken")
