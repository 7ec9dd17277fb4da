"""An evacuation ends before its destination has the domain. The files that it wrote there go, and nothing else."""

import pytest

from tests.overlap.guests import Guest
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle_and_check

ENDINGS = {
    "stalled": "kill_worker n2; wait 700; lead; cancel_task evacuate",
    "stalled after its task": "kill_worker n2; cancel_task evacuate; wait 700; reconcile stalled",
    "cancelled": "kill_worker n2; cancel_task evacuate; wait 700; start_worker n2; run n2 a.evacuate",
    "fenced": "power_off n2; cancel_task evacuate; evacuate n2; lead",
}


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, "node n1; pool n1; create_with_disks a; run n1 a.create")
        do(world, "node n2; pool n2; power_off n1; evacuate n1 rebuild; lead")
        yield world


def do(world, lines):
    for line in lines.split(";"):
        take(world, line)


def files_on_destination(world):
    pools = world.nodes["n2"].host.pools.values()
    return {name for pool in pools for name in pool.files(world.uuids["a"])}


def move_state(world):
    (move,) = world.db.rows("SELECT state FROM operations WHERE kind = 'evacuate'")
    return move["state"]


@pytest.mark.parametrize("ending", ENDINGS)
def test_prepared_files_are_removed(world, ending):
    do(world, "run n2 a.evacuate operation.mark_creating")
    assert files_on_destination(world) == {"root", "data", "logs"}

    do(world, ENDINGS[ending])

    assert move_state(world) in {"failed", "cancelled"}
    assert settle_and_check(world) == {"a": "running on n1"}
    assert files_on_destination(world) == set()


def test_files_of_a_preparation_that_timed_out_are_removed(world):
    do(world, "run n2 a.evacuate hypervisor.receive; disturb n2 a.evacuate timeout; run n2 a.evacuate")
    assert files_on_destination(world) == {"root", "data", "logs"}

    do(world, "cancel_task evacuate")

    assert settle_and_check(world) == {"a": "running on n1"}
    assert files_on_destination(world) == set()


@pytest.mark.parametrize("ending", ["refused", *ENDINGS])
def test_domain_that_the_destination_had_before_stays(world, ending):
    """If the ledger is outdated, that domain is the guest itself."""
    uuid = world.uuids["a"]
    original = world.nodes["n1"].host.guests[uuid]
    destination = world.nodes["n2"].host
    destination.guests[uuid] = Guest(spec=original.spec, live=original.live, defined=original.defined)
    do(world, "run n2 a.evacuate hypervisor.receive")

    do(world, ENDINGS.get(ending, "run n2 a.evacuate"))

    assert move_state(world) in {"failed", "cancelled"}
    assert not world.db.rows("SELECT 1 FROM operations WHERE kind = 'clean'")
