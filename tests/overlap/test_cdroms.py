"""The change of a CD-ROM, while other work meets it at each step. The settling compares the drives with the ledger."""

import pytest

from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, guest, instance, latest, recover
from tests.overlap.settling import settle, settle_and_check

STAGES = (
    "",
    "run n1 a.change_disc hypervisor.downloading",
    "run n1 a.change_disc hypervisor.change_cdrom",
    "run n1 a.change_disc cdrom.done",
)
FENCE = "power_off n1; evacuate n1; lead; wait 20; lead; wait 20; lead"
# What meets the change, and what becomes of the instance.
MEETINGS = {
    "power a stop": "stopped on n1",
    "power a force-stop": "stopped on n1",
    "power a force-reboot": "running on n1",
    "lose_pool n1; power a force-stop": "stopped on n1",
    "eject a": "running on n1",
    "delete a": None,
    "drain n1; lead": "running on n2",
    FENCE: "running on n2",
}


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, "node n1 4 nfs; pool n1 nfs; create_in_pool a; run n1 a.create; node n2 4 nfs; pool n2 nfs")
        do(world, "insert a red; run n1 a.change_disc; power a reboot; run n1 a.reboot")
        assert guest(world).cdroms == ("red",)
        yield world


@pytest.mark.matrix
@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("meeting", MEETINGS)
def test_drive_and_ledger_agree_in_the_end(world, stage, meeting):
    do(world, f"insert a blue; {stage}; {meeting}")

    assert settle_and_check(world).get("a") == MEETINGS[meeting]


@pytest.mark.parametrize("stage", STAGES)
def test_neither_iso_can_be_removed_during_the_change(world, stage):
    do(world, f"insert a blue; {stage}")

    for name in ("red", "blue"):
        with pytest.raises(Conflict):
            images.remove(world.db, name, by=FLEET)
    settle(world)
    assert images.remove(world.db, "red", by=FLEET)


def test_cancel_comes_too_late_once_the_drive_may_have_changed(world):
    do(world, "insert a blue; run n1 a.change_disc cdrom.done; kill_worker n1; power a force-reboot; start_worker n1")
    settle(world)

    assert (instance(world).cdroms, guest(world).cdroms) == (["blue"], ("blue",))


def test_missing_cdrom_stops_a_live_migration_but_no_evacuation(world):
    do(world, "lose_iso n2 red; migrate a n2")
    settle(world)
    assert "fleet instance cdrom eject" in latest(world, "a.migrate")["error"]
    assert (instance(world).node, instance(world).cdroms) == ("n1", ["red"])

    do(world, FENCE)
    recover(world)

    assert (instance(world).node, instance(world).shown_state) == ("n2", "running")
    assert (instance(world).cdroms, guest(world, "n2").cdroms) == ((), ())
    assert settle_and_check(world)["a"] == "running on n2"


def test_stopped_guest_moves_without_its_missing_cdrom(world):
    do(world, "power a stop; run n1 a.stop; lose_iso n2 red; migrate a n2")
    settle(world)

    assert instance(world).cdroms == ()
    assert settle_and_check(world)["a"] == "stopped on n2"
