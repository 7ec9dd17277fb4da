"""A whole maintenance, as the tracker sees it."""

import pytest

from fleet.ledger.nodes import maintenance_nodes, node_registry
from fleet.ledger.records.snapshots import snapshot_schedules
from fleet.model.access.actor import FLEET
from fleet.model.nodes import pressure
from fleet.model.nodes.node import Scheduling
from fleet.services.tasks import maintenance
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import watched_site
from tests.support.rigs.maintenance_steps import advance, n1, start_n1
from tests.support.rigs.sites import OTHERS

pytestmark = pytest.mark.system
site = watched_site.site

APART = {"tags": {"db": "shop"}, "affinity": {"prefer_without_tag": ["db=shop"]}}


def make_late(site, uuid):
    site.db.unit(lambda conn: snapshot_schedules.change(conn, uuid, 3600, 1))
    execute(site.db, f"UPDATE snapshot_schedules SET due_at = 1, attempt_at = 1 WHERE instance_uuid = '{uuid}'")


def press(site, name, *, is_over=False):
    path = f"'$.{pressure.FLAGS['cpu']}'"
    flag = f"JSON_REMOVE(metrics, {path})" if is_over else f"JSON_SET(metrics, {path}, TRUE)"
    node_id = node_registry.get(site.db, name).node_id
    execute(site.db, f"UPDATE node_metrics SET metrics = {flag} WHERE node_id = {node_id}")


def planned_ids(conditions):
    return {key for key, condition in conditions.items() if condition.is_planned}


def test_maintenance_sends_nothing_for_what_it_does(site):
    site.make_well()
    pinned = site.create("pinned", placement={"node": "n1"})
    site.work()
    before = site.watch()
    told = site.messages()

    start_n1(site, stop_unmovable=True, settle_seconds=0)
    for _ in range(4):
        advance(site, 1)
        site.watch()
    assert (n1(site).state, site.instance(pinned.uuid).state) == ("ready", "stopped")
    site.silence("n1")
    make_late(site, pinned.uuid)
    press(site, "n2")
    assert {f"snapshot_overdue:{pinned.uuid}", "node_under_pressure:n2"} <= planned_ids(site.watch())

    site.dead -= {"n1"}
    site.publish("n1", storage="nfs", storage_offline="not mounted yet", network_problem="no carrier yet")
    maintenance.done(site.context, "n1", by=FLEET)
    assert {"pool_offline:default@nfs", "network_broken:n1"} <= planned_ids(site.watch())

    press(site, "n2", is_over=True)
    site.publish(storage="nfs")
    site.db.unit(lambda conn: snapshot_schedules.note_success(conn, pinned.uuid))
    for _ in range(4):
        advance(site, 1)
        site.watch()

    assert maintenance_nodes.latest_task(site.db).state == "done"
    assert site.instance(pinned.uuid).state == "running"
    assert site.watch().keys() == before.keys()
    assert site.messages() == told


def test_guests_that_it_moves_off_their_pin_or_beside_a_sibling_send_nothing(site):
    site.make_well()
    site.configure(AUTO_EVACUATE="false")
    site.publish(storage="nfs")
    for name in ("n1", *OTHERS):
        site.carry_out(site.create(f"db-{name}", **APART).operation_id)
    pinned = site.create("pinned", placement={"node": "n1"})
    site.work()

    start_n1(site, ignore_pins=True, settle_seconds=0)
    for _ in range(6):
        advance(site, 1)
        site.watch()
    assert n1(site).state == "ready"
    assert site.instance(pinned.uuid).node != "n1"
    maintenance.done(site.context, "n1", by=FLEET)
    site.publish(storage="nfs")
    for _ in range(8):
        advance(site, 1)
        site.watch()

    assert maintenance_nodes.latest_task(site.db).state == "done"
    assert site.instance(pinned.uuid).node == "n1"
    assert site.messages() == []


def test_trouble_elsewhere_is_sent_at_once_and_what_it_leaves_behind_after_its_end(site):
    site.make_well()
    site.configure(AUTO_EVACUATE="false")
    elsewhere = site.create("elsewhere", placement={"node": "n3"})
    site.work()
    start_n1(site, settle_seconds=0)
    advance(site)
    make_late(site, elsewhere.uuid)
    site.pin(elsewhere.uuid, "n4")
    site.publish("n4", storage="nfs", network_problem="the uplink eno2 has no carrier")
    press(site, "n2")

    site.watch()
    during = "".join(site.messages())
    assert "network_broken:n4" in during
    assert f"snapshot_overdue:{elsewhere.uuid}" in during
    assert "node_under_pressure" not in during
    assert "rules_broken" not in during

    maintenance.done(site.context, "n1", by=FLEET)
    site.publish("n1", storage="nfs")
    advance(site)
    site.watch()
    assert "node_under_pressure:n2" in site.messages()[-1]
    assert "rules_broken" in site.messages()[-1]


def test_cancelled_maintenance_names_its_closed_node_and_excuses_nothing_else(site):
    site.make_well()
    start_n1(site, settle_seconds=0)
    advance(site)
    press(site, "n2")
    assert {"node_under_pressure:n2", "cannot_lose_host:database"} <= planned_ids(site.watch())

    maintenance.cancel(site.context, by=FLEET)

    found = site.watch()
    assert planned_ids(found) == set()
    assert "`fleet maintenance done n1`" in found["node_cordoned:n1"].next_step
    assert "node_cordoned:n1" in site.messages()[-1]
    maintenance.done(site.context, "n1", by=FLEET)
    site.publish("n1", storage="nfs")
    advance(site)
    assert "node_cordoned:n1" not in site.watch()


def test_skipped_node_is_a_warning_until_an_operator_decides(site):
    site.make_well()
    start_n1(site, settle_seconds=0)
    advance(site)

    maintenance.skip(site.context, "n1", by=FLEET)

    cordon = site.watch()["node_cordoned:n1"]
    assert (cordon.severity, "`fleet node uncordon n1`" in cordon.next_step) == ("warning", True)
    site.db.unit(lambda conn: maintenance_nodes.set_scheduling(conn, "n1", Scheduling.CORDONED, "admin"))
    assert site.watch()["node_cordoned:n1"].severity == "info"
