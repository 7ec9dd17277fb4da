"""After a restore of the ledger, no guest runs twice. The invariants check that after every call."""

import pytest

from fleet.ledger.nodes import surveys
from fleet.ledger.records import instances, operations
from fleet.ledger.records.task_state import tasks
from fleet.services.monitoring import attention
from fleet.services.monitoring.status import control_plane
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle_and_check

LOCAL = "node n1; create a; run n1 a.create; node n2"
SHARED = "node n1 3 nfs; create a; run n1 a.create; node n2 3 nfs"
TO_N2 = "migrate a n2; run n2 a.migrate; run n1 a.migrate; run n2 a.migrate; run n1 a.clean"
STOP = "power a stop; run n1 a.stop"
REBUILD_ON_N2 = "power_off n1; evacuate n1 rebuild; lead; lead; run n2 a.evacuate"
N1_BOOTS = "power_on n1; run n1 watcher; run n1 a.start"
SURVEY = "reconcile survey"
LEAD = "lead; wait 20; lead; wait 20; lead"


@pytest.fixture
def world():
    with simulated_world() as world:
        yield world


def do(world, script):
    for line in script.split(";"):
        take(world, line)


def lose(world, script):
    do(world, f"back_up; {script}; restore_ledger")


def lose_unseen(world, script):
    """As when the database's virtual machine is rolled back."""
    backup = world.db.sqlite.dump()
    do(world, script)
    world.db.sqlite.load(backup)
    world.was_restored = True
    world.start_control_plane()


def instance(world):
    return instances.get(world.db, world.uuids["a"])


def last_operation(world):
    return operations.listing(world.db, 1, instance=world.uuids["a"])[0]


def runs_on(world):
    uuid = world.uuids["a"]
    hosts = [node.host for node in world.nodes.values() if uuid in node.host.guests]
    return [host.name for host in hosts if host.guests[uuid].is_active]


def why_its_move_waits(world):
    (move,) = tasks.get(world.db, world.running_tasks()[0]["id"]).moves
    assert move.state == "waiting"
    return move.why


def status_problems(world):
    return " ".join(
        problem.detail for problem in control_plane.backups(world.db, attention.read(world.db, None)).problems
    )


def test_an_evacuated_node_does_not_start_its_old_copy(world):
    do(world, LOCAL)
    lose(world, REBUILD_ON_N2)

    do(world, f"{SURVEY}; {N1_BOOTS}")

    assert last_operation(world).state == "failed"
    assert "node n2 has a newer copy" in instance(world).error
    assert "some guests of n2" in status_problems(world)
    do(world, f"rebuild_ledger; {SURVEY}; {SURVEY}")
    assert (instance(world).state, instance(world).node, runs_on(world)) == ("running", "n2", ["n2"])
    assert surveys.unfinished(world.db) == []
    assert not surveys.is_unconfirmed(world.db, world.uuids["a"])


@pytest.mark.parametrize("earlier", ["wait 1", "halt a pause; run n1 watcher"], ids=["running", "paused"])
def test_the_old_copy_waits_while_the_node_with_the_guest_is_silent(world, earlier):
    do(world, f"{LOCAL}; {earlier}")
    lose(world, REBUILD_ON_N2)

    do(world, f"kill_worker n2; {SURVEY}; {N1_BOOTS}; wait 5; {SURVEY}; wait 5; run n1 a.start")

    assert last_operation(world).state == "pending"
    assert "fleet node evacuate n2 --fenced" in last_operation(world).error
    assert last_operation(world).waits_for == "survey"
    assert "without an answer from n2" in status_problems(world)
    assert len(world.db.rows("SELECT 1 FROM events WHERE message = 'operation waits'")) == 1
    assert settle_and_check(world) == {"a": "running on n2"}


def test_a_stopped_newer_copy_wins_over_the_old_copy(world):
    do(world, LOCAL)
    lose(world, f"{REBUILD_ON_N2}; power a stop; run n2 a.stop")

    do(world, f"update a tag; {SURVEY}; {N1_BOOTS}; rebuild_ledger")

    assert (instance(world).node, runs_on(world)) == ("n2", [])


@pytest.mark.parametrize("request_", ["power a start; run n1 a.start", "rescue a; run n1 a.rescue"])
def test_no_request_boots_the_old_copy(world, request_):
    do(world, f"{LOCAL}; {STOP}")
    lose(world, f"{REBUILD_ON_N2}; power a start; run n2 a.start")

    do(world, f"power_on n1; {SURVEY}; {request_}")

    assert "node n2 has a newer copy" in last_operation(world).error
    assert runs_on(world) == ["n2"]


def test_an_evacuation_waits_for_the_silent_node_that_has_the_guest(world):
    do(world, f"{LOCAL}; node n3")
    lose(world, TO_N2)

    do(world, f"kill_worker n2; power_off n1; {SURVEY}; evacuate n1 rebuild; {LEAD}")
    assert "node n2 has not said whether it has the guest" in why_its_move_waits(world)
    do(world, f"start_worker n2; {SURVEY}; {LEAD}")
    assert "rebuild-ledger" in why_its_move_waits(world)

    do(world, f"rebuild_ledger; {LEAD}")
    assert (instance(world).state, instance(world).node, world.running_tasks()) == ("running", "n2", [])


def test_an_evacuation_in_the_dump_waits_too(world):
    do(world, f"{LOCAL}; node n3; cordon n2; power_off n1; evacuate n1 rebuild; lead; lead; back_up")
    do(world, f"run n3 a.evacuate; uncordon n2; {TO_N2.replace('n1', 'n3')}; restore_ledger by-hand")

    do(world, f"kill_worker n2; {SURVEY}; wait 20; run n3 a.evacuate")

    assert "node n2 has not said" in last_operation(world).error
    assert settle_and_check(world) == {"a": "running on n2"}


@pytest.mark.parametrize("way_out", ["evacuate n2", "remove_lost n2"])
def test_the_way_out_for_a_second_dead_node(world, way_out):
    do(world, f"{SHARED}; node n3 3 nfs")
    lose(world, "power_off n1; power_off n2")
    do(world, f"{SURVEY}; evacuate n1; {LEAD}")
    assert "node n2" in why_its_move_waits(world)

    do(world, f"{way_out}; {LEAD}; run n3 a.evacuate")

    assert runs_on(world) == ["n3"]


def test_a_dead_node_does_not_hold_up_its_own_evacuation(world):
    do(world, SHARED)
    lose(world, "power_off n1")

    do(world, f"{SURVEY}; evacuate n1; lead; lead; run n2 a.evacuate")

    assert runs_on(world) == ["n2"]


def test_a_dead_node_does_not_hold_up_a_guest_that_has_run_since_the_restore(world):
    do(world, LOCAL)
    lose(world, "power_off n2")

    do(world, f"{SURVEY}; power_off n1; {N1_BOOTS}")

    assert runs_on(world) == ["n1"]


@pytest.mark.parametrize("earlier", ["wait 1", f"back_up; restore_ledger; {SURVEY}"])
def test_a_dead_node_holds_up_no_ordinary_boot(world, earlier):
    do(world, f"{LOCAL}; {earlier}; power_off n1; power_off n2; {N1_BOOTS}")

    assert runs_on(world) == ["n1"]


def test_a_boot_finds_a_restore_that_the_ledger_cannot_see(world):
    do(world, LOCAL)
    lose_unseen(world, REBUILD_ON_N2)

    do(world, f"{N1_BOOTS}; {SURVEY}; wait 5; run n1 a.start")

    assert "node n2 has a newer copy" in last_operation(world).error


def test_a_comparison_finds_a_restore_that_the_ledger_cannot_see(world):
    do(world, f"{LOCAL}; {STOP}")
    lose_unseen(world, f"{REBUILD_ON_N2}; power a start; run n2 a.start")

    do(world, "run n2 comparison; power_on n1; power a start; run n1 a.start")

    assert runs_on(world) == ["n2"]


def test_an_update_keeps_the_changes_that_the_ledger_has_lost(world):
    do(world, LOCAL)
    lose(world, "update a rename; run n1 a.record")

    do(world, f"{SURVEY}; update a tag; run n1 a.record; {SURVEY}")

    record = world.nodes["n1"].host.read_record(world.uuids["a"])
    assert (instance(world).name, instance(world).tags) == ("a-renamed", {"noisy": ""})
    assert (record.name, record.request["tags"]) == ("a-renamed", {"noisy": ""})
    assert not surveys.is_unconfirmed(world.db, world.uuids["a"])
