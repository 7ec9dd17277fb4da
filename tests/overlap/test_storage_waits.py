"""A cancel and a forced stop take effect while the storage stays offline."""

import pytest

from fleet.ledger.records import operations
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import ONE_GUEST, do, guest, instance, latest, recover
from tests.overlap.settling import settle_and_check


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, ONE_GUEST)
        yield world


# The steps before the outage, the node that loses its storage, and the operation that meets it.
STALLS = {
    "stop": ("power a stop", "n1", "a.stop"),
    "reboot": ("power a reboot", "n1", "a.reboot"),
    "resize": ("resize a disk_gb=5", "n1", "a.resize"),
    "snapshot": ("snapshot a", "n1", "a.snapshot"),
    "fork": ("fork a b", "n1", "b.fork"),
    "add_disk": ("add_disk a new", "n1", "a.add_disk"),
    "prepare": ("migrate a n2", "n2", "a.migrate"),
    "copy": ("migrate a n2; run n2 a.migrate", "n1", "a.migrate"),
}
RESTORE = ("snapshot a stopped; run n1 a.stop; run n1 a.snapshot; restore a a", "n1", "a.restore")


def stall(world, steps, node, name):
    do(world, f"{steps}; lose_storage {node}; run {node} {name}")
    assert latest(world, name)["error"].startswith("waits for its node's storage")


def work(world):
    """The workers answer their wake-ups for a minute. Unlike `recover`, this repairs nothing."""
    for _ in range(3):
        do(world, "wait 20")
        for row in world.operations("pending", "running"):
            node = world.node_with(row["node_id"])
            if node.process(row["name"]):
                do(world, f"run {node.name} {row['name']}")


@pytest.mark.parametrize(("steps", "node", "name"), [*STALLS.values(), RESTORE], ids=[*STALLS, "restore"])
def test_cancel(world, steps, node, name):
    size = instance(world).size
    stall(world, steps, node, name)
    do(world, f"cancel {name}")
    work(world)

    assert latest(world, name)["state"] == "cancelled"
    recover(world)
    assert instance(world).size == size
    settle_and_check(world)


@pytest.mark.parametrize(("steps", "node", "name"), STALLS.values(), ids=STALLS)
def test_forced_stop_while_a_worker_probes_the_storage(world, steps, node, name):
    stall(world, steps, node, name)
    do(world, f"wait 20; run {node} {name} operation.wait_for_storage; power a force-stop")
    work(world)

    assert not guest(world).is_active
    recover(world)
    assert not guest(world).is_active
    settle_and_check(world)


@pytest.mark.parametrize("between", ["resize a disk_gb=5", "migrate a n2", "remove_disk a data", "delete a"])
def test_forced_stop_behind_an_operation_that_waits_for_a_stalled_fork(world, between):
    stall(world, *STALLS["fork"])
    do(world, f"{between}; power a force-stop")
    work(world)

    assert not guest(world).is_active
    recover(world)
    assert latest(world, "b.fork")["state"] == "done"


def test_forced_stop_does_not_depend_on_the_wording_of_a_wait(world, monkeypatch):
    monkeypatch.setattr("fleet.services.operations.engine.disk_waits.WAIT_WORDING", {"storage": "other words"})
    do(world, "fork a b; lose_storage n1; run n1 b.fork; resize a disk_gb=5; power a force-stop")
    work(world)

    assert not guest(world).is_active


def test_forced_stop_behind_a_migration_that_waits_for_a_stalled_clean_up(world):
    stall(world, "migrate a n2; run n2 a.migrate; cancel a.migrate; run n1 a.migrate; migrate a n2", "n2", "a.clean")
    do(world, "power a force-stop")
    work(world)

    assert not guest(world).is_active


def test_forced_stop_passes_a_restore(world):
    stall(world, *RESTORE)
    do(world, "power a start; power a force-stop")
    work(world)

    assert latest(world, "a.stop")["state"] == "done"
    recover(world)
    assert latest(world, "a.restore")["state"] == "done"
    assert not guest(world).is_active


def test_forced_stop_of_an_unfinished_fork_fails_at_once(world):
    stall(world, *STALLS["fork"])
    do(world, "power b force-stop; run n1 b.stop")

    assert "stop it later" in latest(world, "b.stop")["error"]


@pytest.mark.parametrize(("steps", "node", "name"), [STALLS["reboot"], STALLS["fork"]], ids=["source", "earlier_fork"])
def test_forced_stop_of_a_fork_fails_when_an_operation_ahead_of_the_fork_stalls(world, steps, node, name):
    do(world, f"{steps}; fork a c force; power c force-stop; run n1 c.fork; run n1 c.stop")
    do(world, f"lose_storage {node}; run {node} {name}")
    work(world)

    assert latest(world, "c.stop")["state"] == "failed"


def test_forced_stop_follows_a_guest_that_has_left_and_keeps_its_old_disks(world):
    stall(world, "migrate a n2; run n2 a.migrate; run n1 a.migrate", "n2", "a.migrate")
    do(world, "power a force-stop")
    work(world)

    assert not guest(world, "n2").is_active
    assert latest(world, "a.clean")["step"] == "keep_disks"
    settle_and_check(world)


def test_cancel_does_not_abort_a_migration_whose_guest_has_left_unreported(world):
    sent = "migrate a n2; run n2 a.migrate; run n1 a.migrate migrate.sent"
    stall(world, f"{sent}; kill_worker n1; start_worker n1; wait 20", "n1", "a.migrate")
    do(world, "cancel a.migrate")
    work(world)

    assert instance(world).node == "n2"
    assert guest(world, "n2").is_active


def test_forced_stop_leaves_a_migration_alone_whose_storage_is_back(world):
    stall(world, *STALLS["copy"])
    do(world, "regain_storage n1; power a force-stop")
    work(world)

    assert latest(world, "a.migrate")["state"] == "done"


def test_cancelled_fork_keeps_its_charge_until_its_copy_is_gone(world):
    stall(world, "fork a b; run n1 b.fork fork.done; kill_worker n1; start_worker n1; wait 20", "n1", "b.fork")
    do(world, "cancel b.fork")
    work(world)
    assert operations.charged_node(world.db, world.uuids["b"]) is not None

    do(world, "regain_storage n1")
    work(world)

    assert operations.charged_node(world.db, world.uuids["b"]) is None
    assert guest(world, name="b") is None
    settle_and_check(world)


@pytest.mark.parametrize("way_out", ["cancel a.sleep", "power a force-stop"])
def test_sleep_gives_way(way_out):
    with simulated_world() as world:
        idle = "node n1; create a 1 sleepy; run n1 a.create; run n1 idleness; wait 20; run n1 idleness"
        stall(world, idle, "n1", "a.sleep")
        do(world, way_out)
        work(world)

        assert latest(world, "a.sleep")["state"] == "cancelled"
        assert not world.operations("pending", "running")
