"""The waves of a maintenance, planned on a real ledger and carried out by drains."""

import pytest

from fleet.ledger.records import cluster_config
from fleet.services.tasks import drain
from fleet.services.tasks.maintenance_plan import Planner
from tests.faults.operation_steps import running
from tests.faults.sites import DrainRig, site_on_emptied_ledger
from tests.support import placement_setup
from tests.support.rule_setup import apart

__all__ = ["site_on_emptied_ledger"]

BESIDE_DB = {"placement_rules": [{"resource": "virtual_machine", "operator": "has", "tags": {"role": "db"}}]}


@pytest.fixture
def site(site_on_emptied_ledger: DrainRig) -> DrainRig:
    return site_on_emptied_ledger


def test_drain_leaves_a_pinned_guest_and_its_dependant_and_follows_the_plan(site: DrainRig) -> None:
    staying = site.fill(1, placement={"node": "n1"}, tags={"role": "db"}) + site.fill(1, **BESIDE_DB)
    movable = site.fill(3)
    planner = Planner(site.context)

    assert {guest.uuid for guest in planner.unmovable(["n1"])} == set(staying)
    wave = planner.next_wave(["n1"], 1)
    task = site.run(drain.start(site.context, planner.drain_of(wave, "n1")))

    assert task.state == "done"
    assert {uuid: site.homes(uuid)[0] for uuid in movable} == wave.destinations
    assert [site.homes(uuid) for uuid in staying] == [["n1"], ["n1"]]


def test_survive_node_keeps_a_node_on_which_a_rival_could_restart(site: DrainRig) -> None:
    for _ in range(3):
        running(site, **apart("web"))
    assert Planner(site.context).next_wave(["n1"], 1).nodes == ["n1"]
    cluster_config.store(site.db, "SURVIVE", "node")

    wave = Planner(placement_setup.process(site.db)).next_wave(["n1"], 1)

    assert wave.nodes == []
    assert "would lack a node to restart" in wave.blocked["n1"]


def test_guests_go_elsewhere_when_their_planned_node_closes(site: DrainRig) -> None:
    pair = site.fill(1, placement={"node": "n1"}, tags={"role": "db"}) + site.fill(1, **BESIDE_DB)
    site.fill(1, **apart("web"))
    planner = Planner(site.context, ignore_pins=True)
    wave = planner.next_wave(["n1"], 1)
    site.schedule("cordoned", *set(wave.destinations.values()))

    task = site.run(drain.start(site.context, planner.drain_of(wave, "n1")))

    assert (task.state, task.progress["done"]) == ("done", 3)
    assert site.homes(pair[0]) == site.homes(pair[1]) != ["n1"]
