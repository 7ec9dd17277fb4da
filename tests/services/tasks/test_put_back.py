"""Pinned guests and siblings return after a maintenance has displaced them."""

import pytest

from fleet.ledger.nodes import samples
from fleet.ledger.records.task_state import displaced_guests
from fleet.model.access.actor import FLEET
from fleet.model.instances.update import InstanceUpdate
from fleet.services.monitoring.rule_check import broken_constraints, last_count, store_count
from fleet.services.operations.changes.update import update_instance
from fleet.services.tasks import maintenance, put_back, steps
from tests.support.rigs.maintenance_steps import advance, bring_back, site, start_n1
from tests.support.rigs.operation_steps import running
from tests.support.rigs.sites import OTHERS, Outage, site_on_emptied_ledger

pytestmark = pytest.mark.system

__all__ = ["site", "site_on_emptied_ledger"]

REPLICA = {"tags": ["db"], "affinity": {"prefer_without_tag": ["db"]}}


def broken(site: Outage) -> list[tuple[str, str]]:
    return [(found.instance, found.constraint) for found in broken_constraints(site.db, site.context.configuration())]


def counted(site: Outage) -> int | None:
    store_count(site.db, site.lease, site.context.configuration())
    return last_count(site.db)


def empty_n1(site: Outage) -> None:
    start_n1(site, ignore_pins=True)
    advance(site, 3)
    assert site.states("n1") == {}


@pytest.fixture
def away(site: Outage) -> str:
    """A guest that is pinned to n1, which is ready."""
    uuid = running(site, "n1")
    empty_n1(site)
    assert broken(site) == [(uuid, "placement.node n1")]
    assert counted(site) == 0
    return uuid


def test_pinned_guest_returns_with_its_dependant_before_the_end(site: Outage) -> None:
    uuids = [running(site, "n1", tags=["db"]), *site.fill(1, affinity={"require_with_tag": ["db"]})]
    empty_n1(site)

    bring_back(site)
    assert maintenance.latest(site.context).task.state == "running"
    advance(site, 3)

    assert [site.homes(uuid) for uuid in uuids] == [["n1"], ["n1"]]
    assert (maintenance.latest(site.context).task.state, broken(site)) == ("done", [])
    assert (displaced_guests.notes(site.db), site.differences()) == ({}, [])


def test_guest_returns_after_a_cancel_and_an_evacuation(site: Outage, away: str) -> None:
    maintenance.cancel(site.context, by=FLEET)
    assert site.run(site.evacuate(site.instance(away).node, rebuild=True)).state == "done"
    assert put_back.advance(site.context) is None

    bring_back(site)
    put_back.Timer(site.context).run_if_due()
    advance(site, 1)

    assert (site.instance(away).node, broken(site)) == ("n1", [])


def test_sibling_is_listed_until_it_can_return_even_after_another_maintenance(site: Outage) -> None:
    (uuid,) = site.fill(1, **REPLICA)
    for node in OTHERS:
        running(site, node, **REPLICA)
    empty_n1(site)
    site.limit("n1", 0)
    bring_back(site)
    assert "`fleet rules check`" in maintenance.latest(site.context).task.reason
    start_n1(site)
    maintenance.cancel(site.context, by=FLEET)
    assert broken(site) == [(uuid, "apart from its siblings")]
    assert broken_constraints(site.db, site.context.configuration(), "other") == []

    site.limit("n1", 1)
    put_back.advance(site.context)
    advance(site, 1)

    assert (site.homes(uuid), broken(site)) == (["n1"], [])


def test_siblings_that_shared_a_node_before_are_left_alone(site: Outage) -> None:
    site.fill(2, **REPLICA)
    site.schedule("cordoned", "n3", "n4")
    empty_n1(site)
    bring_back(site)
    assert (maintenance.latest(site.context).task.state, broken(site), site.states("n1")) == ("done", [], {})


def test_guest_whose_owner_removes_the_pin_stays(site: Outage, away: str) -> None:
    update_instance(site.context, away, None, InstanceUpdate.model_validate({"placement": {"node": None}}), by=FLEET)
    bring_back(site)
    assert (maintenance.latest(site.context).task.state, broken(site), site.states("n1")) == ("done", [], {})


def test_proceed_ends_a_return_only_once_its_node_is_missing(site: Outage, away: str) -> None:
    bring_back(site)
    returns = put_back.advance(site.context)
    assert returns
    site.step(returns)
    maintenance.proceed(site.context, "n1", by=FLEET)
    assert steps.get(site.context, returns.id).state == "running"

    source = site.instance(away).node
    site.kill(source)
    samples.mark_missing(site.db, 100)
    task = site.step(maintenance.latest(site.context).task)
    assert f"missing nodes: {source}; `fleet maintenance proceed n1`" in task.reason
    maintenance.proceed(site.context, "n1", by=FLEET)

    assert (site.step(task).state, broken(site)) == ("done", [(away, "placement.node n1")])


def test_cancelled_return_is_not_repeated(site: Outage, away: str) -> None:
    bring_back(site)
    task = put_back.advance(site.context)
    assert task
    steps.cancel(site.context, task.id, by=FLEET)
    advance(site, 1)
    assert (maintenance.latest(site.context).task.state, broken(site)) == ("done", [(away, "placement.node n1")])
    assert counted(site) == 1
