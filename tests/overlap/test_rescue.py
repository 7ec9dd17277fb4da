"""A rescue, while other work meets it at each step. The settling checks the charge and the temporary disk."""

from contextlib import closing
from dataclasses import replace

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.model.access.actor import FLEET
from fleet.services.operations.power import end_rescue
from tests.overlap.patched_fleet import PatchedFleet
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, guest, instance, latest, recover
from tests.overlap.settling import settle, settle_and_check

STAGES = ("", "run n1 a.rescue hypervisor.rescuing", "run n1 a.rescue rescue.done", "run n1 a.rescue")
FENCE = "power_off n1; evacuate n1; lead; wait 20; lead; wait 20; lead"
# What ends the rescue, and what becomes of the instance.
ENDINGS = {
    "power a stop": "stopped on n1",
    "power a force-stop": "stopped on n1",
    "power a stop; power a start": "running on n1",
    "lose_pool n1; power a force-stop": "stopped on n1",
    "delete a": None,
    "drain n1; lead": "stopped on n2",
    FENCE: "stopped on n2",
    f"cordon n2; {FENCE}": "stopped on n1",
}


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, "node n1 4 nfs; pool n1 nfs; create_in_pool a; run n1 a.create; node n2 4 nfs; pool n2 nfs")
        do(world, "restart_policy a on-failure; power a stop; run n1 a.stop; rescue a")
        assert instance(world).is_in_rescue
        yield world


@pytest.mark.matrix
@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("ending", ENDINGS)
def test_rescue_ends_and_frees_its_disk(world, stage, ending):
    do(world, f"{stage}; {ending}")

    assert settle_and_check(world).get("a") == ENDINGS[ending]
    assert instance(world).rescue is None or ending == "delete a"


@pytest.mark.parametrize("loss", ["restore", "rebuild"])
def test_a_ledger_that_has_lost_the_rescue_learns_it_from_the_domain(world, loss):
    do(world, "cancel a.rescue")
    settle(world)
    do(world, "back_up; rescue a")
    settle(world)
    assert guest(world).is_in_rescue
    begun = instance(world).rescue
    (charged,) = charges.of_instance(world.db, world.uuids["a"])
    do(world, "restore_ledger")
    if loss == "rebuild":
        apply(world.db, [Plan(charge=ReleaseCharges(world.uuids["a"], {}, by=FLEET))])
        for table in ("instance_addresses", "operations", "instances"):
            world.db.unit(lambda conn, table=table: conn.exec_driver_sql(f"DELETE FROM {table}"))
        do(world, "rebuild_ledger")

    do(world, "run n1 watcher")

    assert (instance(world).state, instance(world).rescue) == ("running", replace(begun, operation_id=""))
    assert [charge.holdings for charge in charges.of_instance(world.db, world.uuids["a"])] == [charged.holdings]
    do(world, "power_off n1")
    assert settle_and_check(world) == {"a": "stopped on n1"}


@pytest.mark.parametrize("event", ["shut_down a", "halt a crash", "power_off n1"])
def test_broken_root_is_not_started_after_the_rescue_system_has_ended(world, event):
    do(world, f"run n1 a.rescue; {event}")
    recover(world)

    assert instance(world).rescue is None
    assert settle_and_check(world) == {"a": "stopped on n1"}


def test_broken_root_is_not_started_if_the_node_dies_while_the_rescue_ends(world):
    do(world, "run n1 a.rescue")
    end_rescue.request(world.ctx, instance(world).uuid, "its node is being drained", by=FLEET)

    do(world, FENCE)

    assert settle_and_check(world) == {"a": "stopped on n2"}


def test_start_may_follow_the_requested_end(world):
    do(world, "run n1 a.rescue")
    end_rescue.request(world.ctx, instance(world).uuid, "its node is being drained", by=FLEET)

    do(world, "power a start")

    assert settle_and_check(world) == {"a": "running on n1"}
    assert instance(world).rescue is None


def test_start_behind_a_cancelled_stop_does_not_succeed(world):
    do(world, "run n1 a.rescue; power a stop; power a start; cancel a.stop; run n1 a.start")

    assert latest(world, "a.start")["state"] == "cancelled"
    assert guest(world).is_in_rescue


@pytest.mark.parametrize("stage", STAGES[:2])
def test_cancel_undoes_the_rescue(world, stage):
    do(world, f"{stage}; cancel a.rescue")
    recover(world)

    assert (latest(world, "a.rescue")["state"], instance(world).rescue) == ("cancelled", None)
    assert settle_and_check(world) == {"a": "stopped on n1"}


def test_rescue_outlasts_its_worker(world):
    do(world, f"{STAGES[1]}; kill_worker n1; start_worker n1")
    settle(world)

    assert (instance(world).is_in_rescue, guest(world).is_in_rescue) == (True, True)
    assert settle_and_check(world) == {"a": "running on n1"}


def test_restored_ledger_does_not_stop_the_repaired_guest(world):
    do(world, "run n1 a.rescue; back_up; power a stop; run n1 a.stop; power a start; run n1 a.start")
    do(world, "restore_ledger; drain n1; lead")
    recover(world)

    assert (instance(world).state, instance(world).rescue) == ("running", None)


def test_maintenance_ends_the_rescue_of_an_unmovable_guest_and_leaves_it_off():
    with closing(PatchedFleet(2)) as fleet:
        fleet.add("a", "n1", avoidance="none")
        fleet.power("a", "stop")
        do(fleet, "run n1 a.stop")
        do(fleet, "rescue a; run n1 a.rescue")
        assert guest(fleet).is_in_rescue

        fleet.begin()
        fleet.run(20)

        assert [member.state for member in fleet.shown().members] == ["finished", "finished"]
        assert (instance(fleet).state, instance(fleet).rescue, guest(fleet).is_active) == ("stopped", None, False)
