"""Growth in place that is repeated or finds a changed charge: one size, charged once, and no error."""

from __future__ import annotations

from typing import Any

import pytest

from fleet.ledger import apply
from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.model.capacity.admission import Admitted, AlreadyPlaced, Busy, Refused
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import grow
from tests.support.ledger.growth_setup import placed, to


def test_growing_to_same_size_twice_charges_once(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    instance = placed(db, node_id, cpus=2)
    wanted = to(node_id, instance, cpus=4)

    assert isinstance(grow(db, wanted), Admitted)
    before = fleet_setup.row(db, node_id)
    assert grow(db, wanted) == AlreadyPlaced(node_id)
    assert fleet_setup.row(db, node_id) == before
    assert fleet_setup.used(db, node_id)[0] == 4


def test_repeated_growth_on_full_node_is_not_refused(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    node_id = fleet_setup.node(db, cpus=4)
    instance = placed(db, node_id, cpus=2)
    wanted = to(node_id, instance, cpus=4)
    read = charges.of_instance

    def overtaken(db: Database, uuid: str) -> Any:
        found = read(db, uuid)
        monkeypatch.undo()
        assert isinstance(grow(db, wanted), Admitted)
        return found

    monkeypatch.setattr(charges, "of_instance", overtaken)
    assert grow(db, wanted) == AlreadyPlaced(node_id)
    assert fleet_setup.used(db, node_id)[0] == 4
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("meanwhile", ["grown", "released", "moved", "moving"])
def test_charge_changed_before_lock_never_gets_wrong_difference(
    db: Database, monkeypatch: pytest.MonkeyPatch, meanwhile: str
) -> None:
    node_id, there = fleet_setup.node(db, cpus=16), fleet_setup.node(db, cpus=16)
    instance = placed(db, node_id, cpus=2, settled=meanwhile != "moved")
    read = charges.of_instance

    def overtaken(db: Database, uuid: str) -> Any:
        found = read(db, uuid)
        monkeypatch.undo()
        if meanwhile == "grown":
            assert isinstance(grow(db, to(node_id, instance, cpus=5)), Admitted)
        elif meanwhile == "released":
            fleet_setup.delete(db, instance)
        elif meanwhile == "moved":
            fleet_setup.admitted(db, to(there, instance, cpus=2, source=node_id))
        else:
            assert isinstance(fleet_setup.begin(db, to(there, instance, cpus=2)), Admitted)
        return found

    monkeypatch.setattr(charges, "of_instance", overtaken)
    outcome = grow(db, to(node_id, instance, cpus=9))

    reasons = {"released": "no_charge", "moved": "charge_elsewhere", "moving": "charge_moving"}
    assert getattr(outcome, "ineligible", None) == reasons.get(meanwhile)
    used = {"grown": (9, 0), "released": (0, 0), "moved": (0, 2), "moving": (2, 2)}[meanwhile]
    assert (fleet_setup.used(db, node_id)[0], fleet_setup.used(db, there)[0]) == used
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("meanwhile", ["released", "moved", "moving", "never there"])
def test_growing_missing_charge_is_refusal_not_error(db: Database, meanwhile: str) -> None:
    node_id, there = fleet_setup.node(db, cpus=16), fleet_setup.node(db, cpus=16)
    instance = placed(db, node_id, cpus=2, settled=meanwhile == "moving")
    if meanwhile == "released":
        fleet_setup.delete(db, instance)
    elif meanwhile == "moved":
        fleet_setup.admitted(db, to(there, instance, cpus=2, source=node_id))
    elif meanwhile == "moving":
        assert isinstance(fleet_setup.begin(db, to(there, instance, cpus=2)), Admitted)
    else:
        instance = "never-there"
    outcome = grow(db, to(node_id, instance, cpus=9))

    assert isinstance(outcome, Refused)
    assert outcome.ineligible in {"no_charge", "charge_elsewhere", "charge_moving"}
    fleet_setup.assert_exact(db)


def test_charge_that_keeps_changing_ends_in_busy(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    node_id = fleet_setup.node(db, cpus=1000)
    instance = placed(db, node_id, cpus=1)
    rewritten = iter(range(2, 100))
    write = apply._apply

    def overtaken(db: Database, plan: Plan) -> Any:
        with monkeypatch.context() as patch:
            patch.setattr(apply, "_apply", write)
            assert isinstance(grow(db, to(node_id, instance, cpus=next(rewritten))), Admitted)
        return write(db, plan)

    monkeypatch.setattr(apply, "_apply", overtaken)
    assert grow(db, to(node_id, instance, cpus=500)) == Busy(node_id)
    monkeypatch.undo()
    assert fleet_setup.used(db, node_id)[0] == apply.REWRITES_FOLLOWED_MAX + 1
    fleet_setup.assert_exact(db)


def test_caller_rows_commit_atomically_with_growth(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    instance = placed(db, node_id, cpus=2)

    def fail() -> None:
        raise KeyError("after the rows")

    before = fleet_setup.row(db, node_id), fleet_setup.cluster(db), charges.of_instance(db, instance)
    with fleet_setup.interrupted(fail), pytest.raises(KeyError):
        grow(db, to(node_id, instance, cpus=4))
    assert (fleet_setup.row(db, node_id), fleet_setup.cluster(db), charges.of_instance(db, instance)) == before


def test_move_that_was_decided_for_another_size_does_not_begin(db: Database) -> None:
    here, there = fleet_setup.node(db, cpus=16), fleet_setup.node(db, cpus=16)
    instance = placed(db, here, cpus=2)
    decided = to(there, instance, cpus=2)
    assert isinstance(grow(db, to(here, instance, cpus=4)), Admitted)

    outcome = fleet_setup.begin(db, decided)
    assert isinstance(outcome, Refused)
    assert outcome.ineligible == "charge_changed"
    assert fleet_setup.used(db, there)[0] == 0
    assert isinstance(fleet_setup.begin(db, to(there, instance, cpus=4)), Admitted)
    fleet_setup.assert_exact(db)


def test_draft_that_grew_is_not_placed_again_in_its_old_size(db: Database) -> None:
    here, there = fleet_setup.node(db, cpus=16), fleet_setup.node(db, cpus=16)
    instance = placed(db, here, cpus=2, settled=False)
    assert isinstance(grow(db, to(here, instance, cpus=4)), Admitted)

    assert fleet_setup.admit(db, to(there, instance, cpus=2, source=here)) == AlreadyPlaced(here)
    assert isinstance(fleet_setup.admit(db, to(there, instance, cpus=4, source=here)), Admitted)
    assert (fleet_setup.used(db, here)[0], fleet_setup.used(db, there)[0]) == (0, 4)
    assert fleet_setup.unclaimed(db)[0] == 4
    fleet_setup.assert_exact(db)
