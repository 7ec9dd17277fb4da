"""A maintenance of the node n1 of a `DrainRig`."""

from typing import Any

import pytest

from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.tasks.maintenance import Member
from fleet.model.tasks.task import Task
from fleet.services.inventory import nodes
from fleet.services.tasks import maintenance, maintenance_wave, steps
from tests.support.rigs.operation_steps import running
from tests.support.rigs.sites import OTHERS, Outage


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Outage:
    return request.getfixturevalue("site_on_emptied_ledger")


def advance(site: Outage, rounds: int = 4) -> None:
    for _ in range(rounds):
        site.elect()  # each round has another reconciler
        for task in tasks.activity(site.db):
            site.step(steps.get(site.context, task.id))
        maintenance_wave.advance(site.context)
        for _ in ("prepare", "copy", "settle", "clean"):
            site.work()


def start_n1(site: Outage, **options: Any) -> Task:
    return maintenance.start(site.context, exclude=OTHERS, by=FLEET, **options).task


def n1(site: Outage) -> Member:
    return maintenance_nodes.listing(site.db)[0]


def states_of_n1(site: Outage) -> tuple[str, str]:
    return n1(site).state, nodes.get(site.db, "n1").scheduling


def bring_back(site: Outage, name: str = "n1") -> None:
    maintenance.done(site.context, name, by=FLEET)
    site.publish(name)
    advance(site, 2)


@pytest.fixture
def stopped(site: Outage) -> str:
    """A guest that the maintenance has stopped on n1, which is ready."""
    uuid = running(site, "n1")
    start_n1(site, stop_unmovable=True)
    advance(site)
    assert (*states_of_n1(site), site.instance(uuid).state) == ("ready", "cordoned", "stopped")
    return uuid
