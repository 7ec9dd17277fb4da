"""`fleet rebalance` against a real API. `tests/services/tasks/test_rebalance.py` has the plans."""

from fleet.client import session


def test_plan_may_take_longer_than_other_answers(fleet, monkeypatch):
    assert fleet("node", "list").code == 0  # the login has the ordinary limit
    monkeypatch.setattr(session, "ANSWER_SECONDS", 1e-6)

    planned = fleet("rebalance", "--max-moves", "1")

    assert planned.code == 0, planned.err
    assert "imbalance" in planned.out
