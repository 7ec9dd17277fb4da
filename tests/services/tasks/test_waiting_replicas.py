"""Each node runs one replica. The dead n1 also runs the plain guest i0."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from fleet.ledger.nodes import recovery_obstacles
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.tasks.task import TaskKind
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.tasks import evacuate, loss_report, rebalance
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.domains import ADMIN, ledger_state
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.sites import OTHERS

pytestmark = pytest.mark.system

REPLICA = {"tags": {"db": "shop"}, "affinity": {"require_without_tag": ["db=shop"]}}


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        site.revive(storage="nfs")
        site.replicas = {
            node: site.create(f"db-{node}", placement={"node": node}, **REPLICA).uuid for node in ("n1", *OTHERS)
        }
        site.work()
        site.silence("n1")
        yield site


def recovered(site, node="n1"):
    site.turn()
    task = tasks.running(site.db, TaskKind.EVACUATE, node)
    assert task, site.refusals(node)
    task = site.run(task, rounds=4)
    state, new_node, _ = ledger_state(site, site.guest)
    assert (state, task.state) == ("running", "running")
    assert new_node != node
    assert ledger_state(site, site.replicas[node]) == ("lost", node, 1)
    return task


def pass_deadline(site, task):
    execute(site.db, "UPDATE tasks SET deadline_at = 1")
    return site.step(task)


def test_replica_restarts_when_a_destination_appears_after_the_deadline(site):
    task = recovered(site)
    site.stop(site.replicas["n2"])
    site.work()
    assert pass_deadline(site, task).state == "running"

    delete_instance(site.context, site.replicas["n2"], "system", by=FLEET)
    site.work()

    assert site.run(task).state == "done"
    assert ledger_state(site, site.replicas["n1"]) == ("running", "n2", 1)


def test_replica_starts_when_its_node_returns_and_the_evacuation_is_done(site):
    task = pass_deadline(site, recovered(site))

    site.revive(storage="nfs")

    assert site.run(task).state == "done"
    assert ledger_state(site, site.replicas["n1"]) == ("running", "n1", 1)
    assert site.states("n1") == {"db-n1": "running"}


def test_replica_is_recovered_when_its_returned_node_dies_again(site):
    task = recovered(site)
    site.revive(storage="nfs")
    site.run(task)
    delete_instance(site.context, site.replicas["n2"], "system", by=FLEET)
    site.work()
    site.die_again()

    site.turn()

    assert site.refusals() == []
    site.run(tasks.running(site.db, TaskKind.EVACUATE, "n1"))
    assert ledger_state(site, site.replicas["n1"]) == ("running", "n2", 1)


def test_replica_holds_up_neither_the_next_fencing_nor_a_rebalance(site, monkeypatch):
    recovered(site)
    preview = Mock(return_value=Mock(moves=()))
    monkeypatch.setattr(rebalance, "preview", preview)
    site.configure(REBALANCE_INTERVAL_SECONDS="60")
    rebalance.Timer(site.context).run_if_due()
    assert preview.called

    second = site.instance(site.guest).node
    site.silence(second)
    recovered(site, second)


def test_deadline_of_an_operator_ends_the_wait(site):
    task = evacuate.start(site.context, evacuate.preview(site.context, "n1"), ADMIN, deadline_seconds=600)
    assert pass_deadline(site, site.run(task, rounds=4)).state == "failed"


@pytest.mark.parametrize(
    "change",
    [
        "state = 'stopped' WHERE name = 'i0'",
        "state = 'stopped' WHERE name = 'db-n2'",
        "panicked = 1 WHERE name = 'db-n2'",
    ],
)
def test_power_stays_on_if_nothing_would_restart_or_a_sibling_is_down(site, change):
    execute(site.db, f"UPDATE instances SET {change}")
    site.turn()
    assert (site.refusals(), site.fencing_states()) == (["guest_cannot_restart"], [])


def test_forecast_names_the_replicas_and_sees_no_obstacle(site):
    site.revive(storage="nfs")
    forecaster = Forecaster(site.context, site.devices)
    site.db.unit(lambda conn: recovery_obstacles.store(conn, forecaster.find(), forecaster.waiting_replicas))

    report = client_for(site.context).get("/placements/recovery").json()
    assert (report["items"], report["waiting_replicas"]) == ([], {node: [f"db-{node}"] for node in site.replicas})
    (loss,) = loss_report.report(site.context, "node", 1)["items"]
    assert {guest["name"]: guest["waits"] for guest in loss["instances"]} == {"db-n1": True, "i0": False}

    site.stop(site.replicas["n2"])
    site.work()
    assert "db-n1 (no other node can take it)" in forecaster.find()["n1"].detail
    assert forecaster.waiting_replicas == {}
