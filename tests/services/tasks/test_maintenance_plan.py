"""The waves of a maintenance, planned on a real ledger and carried out by drains."""

import pytest

from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.services.monitoring.rule_check import broken_constraints, last_count, store_count
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.tasks import drain, maintenance, restart_plan, steps
from fleet.services.tasks.maintenance_plan import Planner
from tests.support.rigs.maintenance_steps import advance, bring_back, n1, start_n1
from tests.support.rigs.operation_steps import power, running
from tests.support.rigs.sites import OTHERS, DrainRig, Outage, site_on_emptied_ledger
from tests.support.services import placement_setup
from tests.support.services.rule_setup import apart

pytestmark = pytest.mark.system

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
    task = site.run(drain.start(site.context, planner.drain_of(wave, "n1"), by=FLEET))

    assert task.state == "done"
    assert {uuid: site.homes(uuid)[0] for uuid in movable} == wave.destinations
    assert [site.homes(uuid) for uuid in staying] == [["n1"], ["n1"]]


def test_survive_node_keeps_a_node_on_which_a_rival_could_restart(site: DrainRig) -> None:
    for _ in range(3):
        running(site, **apart("web"))
    assert Planner(site.context).next_wave(["n1"], 1).nodes == ["n1"]
    cluster_config.store(site.db, "SURVIVE", "node", by=FLEET)

    wave = Planner(placement_setup.process(site.db)).next_wave(["n1"], 1)

    assert wave.nodes == []
    assert "would lack a node to restart" in wave.blocked["n1"]
    for ignores, number in ((False, None), (True, 1)):
        plan = maintenance.start(
            placement_setup.process(site.db), exclude=OTHERS, ignore_reserve=ignores, dry_run=True, by=FLEET
        )
        assert plan.members[0].wave == number


def test_guests_go_elsewhere_when_their_planned_node_closes(site: DrainRig) -> None:
    pair = site.fill(1, placement={"node": "n1"}, tags={"role": "db"}) + site.fill(1, **BESIDE_DB)
    site.fill(1, **apart("web"))
    planner = Planner(site.context, ignore_pins=True)
    wave = planner.next_wave(["n1"], 1)
    assert len(wave.destinations) == 3
    site.schedule("cordoned", *set(wave.destinations.values()))

    task = site.run(drain.start(site.context, planner.drain_of(wave, "n1"), by=FLEET))

    assert (task.state, task.progress["done"]) == ("done", 3)
    assert site.homes(pair[0]) == site.homes(pair[1]) != ["n1"]


def test_stopped_guest_stays_unless_an_active_guest_requires_it(site: Outage) -> None:
    alone, db, web = site.fill(1) + site.fill(1, tags={"role": "db"}) + site.fill(1, **BESIDE_DB)
    site.stop(alone)
    site.stop(db)
    site.work()
    site.schedule("cordoned", "n3", "n4")
    site.limit("n2", 2)

    start_n1(site)
    advance(site)

    assert (n1(site).state, [site.homes(uuid) for uuid in (alone, db, web)]) == ("ready", [["n1"], ["n2"], ["n2"]])


@pytest.mark.parametrize("placement", [{}, {"node": "n1"}])
def test_stopped_dependant_stays_and_its_neighbour_returns(site: Outage, placement: dict[str, str]) -> None:
    db, web = site.fill(1, tags={"role": "db"}) + site.fill(1, placement=placement, **BESIDE_DB)
    site.stop(web)
    site.work()
    site.schedule("cordoned", "n3", "n4")
    site.limit("n2", 1)

    start_n1(site)
    advance(site)
    assert (n1(site).state, site.homes(db), site.homes(web)) == ("ready", ["n2"], ["n1"])
    assert [broken.instance for broken in broken_constraints(site.db, site.context.configuration())] == [web]
    store_count(site.db, site.lease, site.context.configuration())
    assert last_count(site.db) == 0

    bring_back(site)
    advance(site, 3)
    assert (maintenance.latest(site.context).task.state, site.homes(db)) == ("done", ["n1"])


def test_dependant_that_stops_in_its_wave_holds_back_no_move(site: Outage) -> None:
    db, web = site.fill(1, tags={"role": "db"}) + site.fill(1, **BESIDE_DB)
    planner = Planner(site.context)
    wave = planner.next_wave(["n1"], 1)
    task = drain.start(site.context, planner.drain_of(wave, "n1"), by=FLEET)
    site.stop(web)
    site.work()
    site.schedule("cordoned", wave.destinations[db])

    assert site.run(task).state == "done"
    assert (site.instance(db).node in OTHERS, site.homes(web)) == (True, ["n1"])


def test_stopped_guest_that_starts_after_the_drain_moves_too(site: Outage) -> None:
    (uuid,) = site.fill(1)
    site.stop(uuid)
    site.work()
    site.step(start_n1(site))
    assert site.step(steps.get(site.context, n1(site).drain_id or "")).state == "done"

    power(site, uuid, "start")
    advance(site)

    assert (n1(site).state, site.instance(uuid).state, site.instance(uuid).node in OTHERS) == ("ready", "running", True)


def test_evacuation_gets_room_before_a_drain_a_wave_and_a_waiting_create(site: Outage) -> None:
    (drained,) = site.fill(1)
    lost = running(site, "n2")
    running(site, "n3")
    site.limit("n3", 1)
    site.limit("n4", 0)
    evacuation = site.evacuate("n2", rebuild=True)
    task = site.drain()
    pending = site.create("pending", wait_for_capacity_seconds=600).uuid
    assert site.run(evacuation, 2).progress["waiting"] == 1
    assert restart_plan.needed_nodes(site.context) == set()

    site.limit("n3", 2)
    WaitQueue(site.context, restart_plan.needed_nodes).advance()
    assert "an evacuation gets the room first on n3" in site.step(task).moves[0].why
    wave = Planner(site.context).next_wave(["n3"], 1)
    assert (wave.nodes, wave.blocked) == ([], {"n3": "an evacuation gets the room first"})

    assert site.run(evacuation).state == "done"
    assert [site.instance(uuid).node for uuid in (lost, drained, pending)] == ["n3", "n1", None]
