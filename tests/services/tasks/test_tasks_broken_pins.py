"""An instance on n1 that a forced update has pinned to another node."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.services.monitoring.rule_check import broken_constraints
from fleet.services.tasks import drain, evacuate, rebalance, steps
from tests.support.api.api_client import ADMIN
from tests.support.rigs.sites import DrainRig, Outage
from tests.support.services.update_setup import on, update

pytestmark = pytest.mark.system

PINS = ["n4", "n4", "n2", "n4"]  # no strategy would choose these


@pytest.fixture
def site(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[DrainRig]:
    made = DrainRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)
    made.elect()
    yield made
    made.close()


@pytest.fixture
def outage(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[Outage]:
    made = Outage(tmp_path, mariadb_ledger_url, redis_url, node_count=4)
    made.elect()
    yield made
    made.close()


def pinned(site: DrainRig, *pins: str) -> list[str]:
    uuids = site.fill(len(pins))
    for uuid, pin in zip(uuids, pins, strict=True):
        update(site.context, uuid, **on(pin), force=True)
    return uuids


def places(site: DrainRig, uuids: list[str]) -> list[tuple[str, str]]:
    found = [instances.get(site.db, uuid) for uuid in uuids]
    return [(instance.node, instance.pin) for instance in found]


@pytest.mark.parametrize("options", [{}, {"ignore_pins": True}, {"destinations": ["n3"], "allow_any": True}])
def test_drain_moves_each_to_its_pin(site: DrainRig, options: dict[str, object]) -> None:
    uuids = pinned(site, *PINS)

    task = site.run(site.drain(**options))

    assert (task.state, places(site, uuids)) == ("done", [(pin, pin) for pin in PINS])
    assert broken_constraints(site.db, site.context.configuration()) == []


def test_drain_takes_no_other_node_unless_it_ignores_pins(site: DrainRig) -> None:
    pinned(site, "n4")
    site.schedule("cordoned", "n4")

    (waiting,) = drain.preview(site.context, "n1").moves
    (excluded,) = drain.preview(site.context, "n1", destinations=["n2"]).moves
    (ignored,) = drain.preview(site.context, "n1", ignore_pins=True).moves

    assert (waiting.state, waiting.why.startswith("it is pinned to node n4; ")) == ("waiting", True)
    assert (excluded.state, "not among the drain's destinations" in excluded.why) == ("failed", True)
    assert ignored.destination in {"n2", "n3"}


def test_rebalance_repairs_the_pins_that_it_can_and_moves_no_other(site: DrainRig) -> None:
    uuids = pinned(site, "n4", "n3", "n1")
    site.schedule("cordoned", "n3")

    planned = rebalance.preview(site.context, min_gain=0, by=FLEET)
    task = site.run(steps.start(site.context, planned))

    assert (planned.details["broken_before"], planned.details["broken_after"]) == (2, 1)
    assert [move.why for move in planned.moves] == ["repairs placement.node n4 of the instance"]
    assert (task.state, places(site, uuids)) == ("done", [("n4", "n4"), ("n1", "n3"), ("n1", "n1")])


def test_evacuation_prefers_the_pin(outage: Outage) -> None:
    uuids = pinned(outage, *PINS, "n3")
    outage.schedule("cordoned", "n3")
    outage.kill("n1")

    planned = evacuate.preview(outage.context, "n1", rebuild=True)
    outage.run(evacuate.start(outage.context, planned, ADMIN))

    *on_their_pins, (node, pin) = places(outage, uuids)
    assert on_their_pins == [(pin, pin) for pin in PINS]
    assert node == pin != "n3"
    assert [move.instance_uuid for move in planned.moves if "its pin moves" in move.why] == uuids[-1:]
