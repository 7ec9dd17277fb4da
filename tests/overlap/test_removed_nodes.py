"""The evacuation of a node that has been removed."""

import pytest

from fleet.ledger.nodes import node_registry
from fleet.model.errors import Conflict, NoSuch
from fleet.services.tasks import evacuate
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, instance
from tests.overlap.settling import settle_and_check

LOCAL = "node n1; create a; run n1 a.create; node n2"
SHARED = "node n1 3 nfs; create a; run n1 a.create; node n2 3 nfs"
SHARED_ROOT = "node n1; pool n1 nfs; create_in_pool a; run n1 a.create; node n2; pool n2 nfs"
REMOVAL = "power_off n1; remove_lost n1"


@pytest.fixture
def world():
    with simulated_world() as world:
        yield world


@pytest.mark.parametrize(
    ("nodes", "options", "result"),
    [
        (SHARED, "", "running on n2"),
        (SHARED_ROOT, "", "running on n2"),
        (f"{SHARED}; power a stop; run n1 a.stop", "", "stopped on n2"),
        (LOCAL, "rebuild", "running on n2"),
        (f"{LOCAL}; snapshot a; run n1 a.snapshot", "restore", "running on n2"),
    ],
    ids=["shared", "root_pool", "stopped", "rebuild", "restore"],
)
def test_its_instances_come_back(world, nodes, options, result):
    do(world, f"{nodes}; {REMOVAL}")

    do(world, f"evacuate n1 {options}; lead; lead; run n2 a.evacuate; lead; remove_lost n1")

    assert settle_and_check(world) == {"a": result}


def test_the_guest_waits_for_the_lock_of_the_removed_host(world):
    do(world, f"{SHARED}; power_off n1 200; remove_lost n1; evacuate n1; lead; lead; run n2 a.evacuate")
    assert instance(world).state == "lost"

    do(world, "wait 200; run n2 a.evacuate")

    assert (instance(world).state, instance(world).node) == ("running", "n2")


def test_the_node_returns_after_its_evacuation(world):
    do(world, f"{SHARED}; {REMOVAL}; evacuate n1; lead; lead; run n2 a.evacuate")

    assert settle_and_check(world) == {"a": "running on n2"}


def test_a_dry_run_says_what_is_lost_and_changes_nothing(world):
    do(world, f"{LOCAL}; {REMOVAL}")
    before = world.db.sqlite.dump()

    (staying,) = evacuate.preview(world.ctx, "n1").moves
    (rebuilt,) = evacuate.preview(world.ctx, "n1", rebuild=True).moves

    assert (staying.details["action"], rebuilt.details["action"]) == ("lost", "rebuild")
    assert rebuilt.details["data_lost"].startswith("All its data")
    assert world.db.sqlite.dump() == before


def test_a_node_that_was_removed_empty_stays_unknown(world):
    do(world, "node n1; node n2; remove n1")

    with pytest.raises(NoSuch):
        evacuate.preview(world.ctx, "n1")


def test_a_node_without_its_last_sample_is_refused(world):
    do(world, f"{SHARED}; {REMOVAL}")
    world.db.unit(lambda conn: conn.exec_driver_sql("UPDATE nodes SET last_sample = NULL"))

    with pytest.raises(Conflict, match="an earlier release has removed node n1"):
        evacuate.preview(world.ctx, "n1")
    assert node_registry.get(world.db, "n1") is None
