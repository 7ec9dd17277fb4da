"""The lock that keeps the name of a create unique."""

from dataclasses import replace

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import admission
from fleet.ledger.plan import Postponed
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import NameTaken
from fleet.model.request import InstanceRequest
from fleet.services.explaining.explain import explain
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.create_batch import WaitingCreate, create_batch
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import fleet_setup
from tests.support.services import rule_setup
from tests.support.services.placement_setup import context, create, created, node, overtaken

UNIQUE = {"name": "web"}
TOO_LARGE = {"cpus": 2, "wait_for_capacity_seconds": 60}


def test_name_is_taken_only_in_its_namespace_and_until_the_delete(db):
    ctx = context(db)
    node(db, ctx, "a")
    namespaces.ensure(db, "other")
    first = created(ctx, name="web", external=True)
    request = InstanceRequest(cpus=1, memory_mb=64, unique_name=True, **UNIQUE)

    with pytest.raises(NameTaken, match=first.uuid):
        create(ctx, UNIQUE, cpus=100_000)  # the name is reported even if no node has room
    with pytest.raises(NameTaken):
        explain(ctx, fleet_setup.NAMESPACE, request)
    created(ctx, UNIQUE, "other")
    delete_instance(ctx, first.uuid, None, by=FLEET)
    created(ctx, UNIQUE)


def waiting(name, namespace=fleet_setup.NAMESPACE):
    return WaitingCreate(namespace, InstanceRequest(name=name, cpus=1, memory_mb=64), by=FLEET)


def test_only_a_create_whose_name_is_taken_leaves_its_batch(db):
    ctx = context(db, scheduler_target_load="0")
    node(db, ctx, "a")
    namespaces.ensure(db, "other")
    created(ctx, name="old")
    free = [waiting("web"), waiting("old", "other"), waiting("db")]

    results = create_batch(ctx, [*free, waiting("old"), waiting("web"), waiting("db")])

    assert [type(result) for result in results[:3]] == [Created] * 3
    for alone in results[3:]:
        with pytest.raises(NameTaken):
            alone()


def test_batch_takes_names_that_the_other_namespace_of_the_batch_has(db):
    ctx = context(db, scheduler_target_load="0")
    node(db, ctx, "a")
    namespaces.ensure(db, "other")
    created(ctx, name="web")
    fleet_setup.give_name(db, created(ctx, name="twin").uuid, "web")

    results = create_batch(ctx, [waiting("db"), waiting("web", "other")])

    assert [type(result) for result in results] == [Created] * 2


def test_name_that_is_given_after_the_decisions_of_a_batch_fails_only_its_create(db):
    ctx = context(db)
    node(db, ctx, "a")

    late, other = create_batch(overtaken(ctx, lambda: created(ctx, name="web")), [waiting("web"), waiting("db")])

    with pytest.raises(NameTaken):
        late()
    assert isinstance(other(), Created)
    fleet_setup.assert_exact(db)


def test_batch_waits_for_an_uncommitted_create_and_sees_its_name(maria, mariadb_ledger_url):
    a, b = (fleet_setup.node(maria, cpus=8) for _ in range(2))

    def plan(node_id, create):
        nameless = fleet_setup.plan_of(fleet_setup.ask(node_id))
        return replace(nameless, instance=replace(nameless.instance, request=create.request, needs_free_name=True))

    with open_transaction(maria) as conn:
        admission.grow(conn, [plan(a, waiting("web"))])
        batch = Other(mariadb_ledger_url, lambda db: apply(db, [plan(b, waiting("web")), plan(b, waiting("db"))]))
        batch.stands(maria)

    assert batch.result() == [Postponed()] * 2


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
def test_one_of_six_racers_on_six_nodes_gets_the_name(maria, mariadb_ledger_url):
    ctx = context(maria)
    for number in range(6):
        node(maria, ctx, f"n{number}")

    def race(racers, name):
        def racer(own, number):
            try:
                return create(own, name=name, placement={"node": f"n{number}"})
            except NameTaken:
                return None

        return sum(isinstance(outcome, Created) for outcome in racers.run(racer))

    with rule_setup.racing(mariadb_ledger_url, 6) as racers:
        assert [race(racers, f"web-{number}") for number in range(10)] == [1] * 10
