"""An import replaces an adopted guest, while others try to start that guest."""

import pytest

from fleet.model.domains.domain import DomainState
from fleet.model.errors import Conflict
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, guest, instance, latest
from tests.overlap.settling import settle, settle_and_check


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, "node n1 4; adopt n1 a; node n2 4; power a stop; run n1 a.stop; begin_import a")
        yield world


@pytest.mark.parametrize(
    ("meanwhile", "problem"),
    [
        ("power a start", "unfinished start"),
        ("power a start; run n1 a.start hypervisor.start", "unfinished start"),
        ("power a start; run n1 a.start", "is running"),
        ("power a start; run n1 a.start; power a stop; run n1 a.stop", "started during the import"),
    ],
)
def test_start_during_the_import_refuses_the_takeover(world, meanwhile, problem):
    do(world, meanwhile)

    with pytest.raises(Conflict, match=problem):
        do(world, "take_over a b")
    assert instance(world).name == "a"
    assert set(settle_and_check(world)) == {"a"}


def test_adopted_guest_stays_off_through_a_boot_of_its_host(world):
    do(world, "take_over a b; power_off n1; power_on n1")
    settle(world)

    assert guest(world).state is DomainState.SHUT_OFF
    assert set(settle_and_check(world)) == {"a-adopted", "b"}


def test_adopted_guest_waits_for_the_dead_node_of_its_deleted_successor(world):
    do(world, "cordon n1; take_over a b; run n2 b.create; power_off n2; evacuate n2; lead; lead; delete b")

    with pytest.raises(Conflict, match="has not removed it yet"):
        do(world, "power a start")
    do(world, "power_on n2")
    settle(world)
    do(world, "power a start; run n1 a.start")
    assert guest(world).state is DomainState.RUNNING


@pytest.mark.parametrize("cordoned", ["n1", "n2"])
def test_ledger_that_has_lost_the_takeover_does_not_start_the_adopted_guest(world, cordoned):
    do(world, f"cordon {cordoned}; back_up; take_over a b")
    settle(world)
    do(world, "restore_ledger; power a start")
    settle(world)

    assert latest(world, "a.start")["state"] == "failed"
    do(world, "rebuild_ledger")
    settle(world)
    with pytest.raises(Conflict, match="has replaced"):
        do(world, "power a start")
    assert instance(world).name == "a-adopted"
