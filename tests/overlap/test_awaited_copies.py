"""What waits for a snapshot or a fork waits for its success."""

import pytest

from fleet.model.errors import Conflict
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import ONE_GUEST, do, guest, instance, latest, recover


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, ONE_GUEST)
        yield world


FAILURES = {
    "snapshot": ("snapshot a", "disturb n1 a.snapshot refusal", "libvirt has refused"),
    "fork": ("fork a b", "disturb n1 b.fork refusal", "libvirt has refused"),
    "forced stop": ("snapshot a", "power a force-stop", "a forced stop"),
    "deadline": ("snapshot a", "wait 9000", "deadline"),
    "offline": ("snapshot a", "lose_storage n1; run n1 a.snapshot; wait 9000; run n1 a.snapshot", "deadline"),
    "fence": ("snapshot a", "power_off n1; evacuate n1; lead; wait 20; lead", "fenced"),
    "protection": ("snapshot a", "update a protect; wait 20; run n1 a.delete; update a unprotect", "protected"),
}


@pytest.mark.parametrize(("copy", "failure", "cause"), FAILURES.values(), ids=FAILURES)
def test_delete_fails_with_the_cause_and_can_be_repeated(world, copy, failure, cause):
    do(world, f"{copy}; delete a; run n1 a.delete; {failure}")
    recover(world)

    assert latest(world, "a.delete")["state"] == "failed"
    assert cause in latest(world, "a.delete")["error"]
    with pytest.raises(Conflict, match="delete the instance again"):
        do(world, "retry a.delete")
    do(world, "power a start")
    recover(world)
    assert guest(world).is_active
    do(world, "delete a; run n1 a.delete")
    assert guest(world) is None


@pytest.mark.parametrize(
    ("copy", "ending"),
    [
        ("snapshot a", ""),
        ("fork a b", ""),
        ("snapshot a", "cancel a.snapshot"),
        ("snapshot a; run n1 a.snapshot store.piece", "cancel a.snapshot"),
        ("fork a b", "delete b"),
        ("snapshot a scheduled", ""),
        ("snapshot a scheduled; snapshot a", ""),
    ],
)
def test_delete_goes_ahead(world, copy, ending):
    do(world, f"{copy}; delete a; run n1 a.delete; {ending}")
    recover(world)

    assert instance(world).state == "deleted"
    assert guest(world) is None


def test_repeated_request_does_not_get_past_a_failure_that_nobody_has_seen(world):
    do(world, "snapshot a; delete a; disturb n1 a.snapshot refusal; run n1 a.snapshot; delete a")
    recover(world)

    assert guest(world).is_active
    assert "its delete failed" in instance(world).error


def test_instance_shows_the_failure_after_the_forced_stop_that_caused_it(world):
    do(world, "snapshot a; delete a; power a force-stop; run n1 a.delete; run n1 a.stop")
    recover(world)

    assert "a forced stop was asked for" in instance(world).error


def test_stop_before_the_last_snapshot_is_not_cancelled(world):
    do(world, "snapshot a stopped; delete a; run n1 a.delete")
    recover(world)

    assert [latest(world, name)["state"] for name in ("a.stop", "a.snapshot", "a.delete")] == ["done"] * 3


@pytest.mark.parametrize("later", ["fork a b", "snapshot a", "power a reboot", "migrate a n2"])
def test_nothing_queues_behind_a_waiting_delete(world, later):
    do(world, "snapshot a; delete a")
    with pytest.raises(Conflict, match="unfinished delete"):
        do(world, later)


@pytest.mark.parametrize(
    ("copy", "act"), [("snapshot", "restore a a.1"), ("fork", "restore a a.1"), ("fork", "remove_disk a data")]
)
def test_restore_and_removal_fail_with_their_copy(world, copy, act):
    request, failure, cause = FAILURES[copy]
    name = f"a.{act.split()[0]}"
    do(world, "snapshot a stopped; run n1 a.stop; run n1 a.snapshot")
    do(world, f"{request}; {act}; run n1 {name}; {failure}")
    recover(world)

    assert latest(world, name)["state"] == "failed"
    assert cause in latest(world, name)["error"]
    assert len(instance(world).data_disks) == 2
    do(world, f"{act}; run n1 {name}")
    assert latest(world, name)["state"] == "done"
