"""`unique_name` in a create."""

import pytest

from fleet.ledger.capacity.admission import can_share
from fleet.ledger.records import instance_names, namespaces
from fleet.model.errors import NameTaken
from fleet.model.request import InstanceRequest
from fleet.services.explaining.explain import explain
from fleet.services.operations.create import Created
from fleet.services.operations.delete import delete_instance
from tests.support import fleet_setup, rule_setup
from tests.support.placement_setup import context, create, created, node, overtaken

UNIQUE = {"name": "web", "unique_name": True}
TOO_LARGE = {"cpus": 2, "wait_for_capacity_seconds": 60}


def test_name_is_taken_only_in_its_namespace_and_until_the_delete(db):
    ctx = context(db)
    node(db, ctx, "a")
    namespaces.ensure(db, "other")
    first = created(ctx, name="web", external=True)
    request = InstanceRequest(cpus=1, memory_mb=64, **UNIQUE)

    with pytest.raises(NameTaken, match=first.uuid):
        create(ctx, UNIQUE, cpus=100_000)  # the name is reported even if no node has room
    with pytest.raises(NameTaken):
        explain(ctx, fleet_setup.NAMESPACE, request)
    created(ctx, UNIQUE, "other")
    delete_instance(ctx, first.uuid, None)
    created(ctx, UNIQUE)
    created(ctx, name="web")

    assert not can_share(request)


@pytest.mark.parametrize("size", [{}, TOO_LARGE], ids=["placed", "pending"])
def test_name_that_is_given_after_the_decision_refuses_and_leaves_nothing(db, size):
    ctx = context(db)
    node(db, ctx, "a", cpus=2)
    created(ctx, name="filler")
    rival = overtaken(ctx, lambda: created(ctx, TOO_LARGE, name="web"))

    with pytest.raises(NameTaken):
        create(rival, UNIQUE | size)

    assert len(fleet_setup.rows(db, "SELECT uuid FROM instances WHERE name = 'web'")) == 1
    assert len(fleet_setup.rows(db, "SELECT id FROM charges")) == 1
    fleet_setup.assert_exact(db)


@pytest.mark.slow
@pytest.mark.parametrize("is_locked", [True, False], ids=["locked", "control without the lock"])
def test_one_of_six_racers_on_six_nodes_gets_the_name(maria, mariadb_ledger_url, monkeypatch, is_locked):
    ctx = context(maria)
    for number in range(6):
        node(maria, ctx, f"n{number}")
    if not is_locked:
        monkeypatch.setattr(instance_names, "reserve", instance_names.require_free)

    def race(racers, name):
        def racer(own, number):
            try:
                return create(own, name=name, unique_name=True, placement={"node": f"n{number}"})
            except NameTaken:
                return None

        return sum(isinstance(outcome, Created) for outcome in racers.run(racer))

    with rule_setup.racing(mariadb_ledger_url, 6) as racers:
        if is_locked:
            assert [race(racers, f"web-{number}") for number in range(10)] == [1] * 10
        else:
            assert any(race(racers, f"web-{number}") > 1 for number in range(200))
