"""A maintenance of three nodes, each with a replica of one service."""

from contextlib import closing

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.services.tasks import maintenance
from tests.overlap.patched_fleet import PatchedFleet
from tests.overlap.steps import nodes, operators


@pytest.fixture
def fleet():
    with closing(PatchedFleet(3)) as fleet:
        for number in "123":
            fleet.add(f"db{number}", f"n{number}")
        yield fleet
        assert fleet.violations == []


def states(fleet):
    return " ".join(member.state for member in fleet.shown().members)


def why(fleet, node):
    return next(member.why for member in fleet.shown().members if member.node == node)


@pytest.mark.parametrize(
    ("avoidance", "namespace", "waves"),
    [(avoidance, "one", [1, 2]) for avoidance in ("required", "preferred", "weight", "rule")]
    + [("none", "one", [1, 1]), ("required", "two", [1, 1])],
)
def test_only_siblings_get_waves_of_their_own(avoidance, namespace, waves):
    with closing(PatchedFleet(2)) as fleet:
        fleet.add("first", "n1", avoidance="none")
        fleet.add("second", "n2", avoidance=avoidance, namespace=namespace)
        assert [member.wave for member in fleet.begin(nodes_at_once=2, dry_run=True).members] == waves


def test_a_failed_start_is_named_and_holds_everything_until_the_guest_runs(fleet):
    fleet.replica("db1").can_start = False
    fleet.begin(nodes_at_once=3)
    fleet.run(8)
    assert states(fleet) == "returning waiting waiting"
    assert "one/db1 does not run (QEMU did not start)" in why(fleet, "n1")
    assert len(fleet.operations("failed")) == 1
    fleet.replica("db1").can_start = True
    fleet.power("db1", "start")
    fleet.run(25)
    assert states(fleet) == "finished finished finished"


def test_proceed_waives_only_what_is_down_at_that_moment(fleet):
    fleet.replica("db1").can_start = False
    fleet.begin()
    fleet.run(5)
    fleet.proceed("n1")
    fleet.run(5, seconds=60)
    assert states(fleet) == "finished waiting waiting"
    assert "the sibling one/db1 on n1 does not run" in why(fleet, "n2")
    assert "start or repair" in why(fleet, "n2")
    assert fleet.proceed("n2").startswith("node n2 no longer waits for db1:")
    fleet.proceed("n3")
    fleet.run(7, seconds=1)
    assert why(fleet, "n3").startswith("the sibling one/db2 on n2 runs again, and gets 60 s to settle")


@pytest.mark.parametrize("how", ["crash", "pause", "panic", "death", "silence"])
def test_nodes_are_left_out_for_a_sibling_that_is_down(fleet, how):
    if how == "death":
        nodes.power_off(fleet, "n3")
    elif how == "silence":
        nodes.kill_worker(fleet, "n3")
    else:
        nodes.halt(fleet, "db3", how)
        fleet.watch()
    fleet.begin(exclude=["n3"])
    fleet.run(5, seconds=61)
    assert states(fleet) == "left_out left_out"
    assert "one/db3 on n3" in why(fleet, "n1")
    assert "start or repair" in why(fleet, "n1")
    with pytest.raises(Conflict, match="--ignore-down-siblings"):
        fleet.proceed("n1")


def test_other_nodes_go_first_and_a_node_that_was_left_out_can_proceed(fleet):
    nodes.halt(fleet, "db3", "crash")
    fleet.watch()
    assert [member.state for member in fleet.begin(dry_run=True).members] == ["left_out", "left_out", "waiting"]
    fleet.begin()
    fleet.run(3)
    assert states(fleet) == "waiting waiting finished"
    fleet.lead()
    fleet.proceed("n1")
    fleet.run(8)
    assert states(fleet) == "finished left_out finished"


def test_ignoring_siblings_that_are_down_keeps_the_settle_time(fleet):
    nodes.halt(fleet, "db3", "crash")
    fleet.replica("db3").should_run = False
    fleet.begin(exclude=["n3"], ignore_down_siblings=True)
    fleet.run(20, seconds=10)
    assert states(fleet) == "finished finished"


def test_a_sibling_that_its_owner_has_stopped_holds_nothing_up(fleet):
    fleet.power("db3", "stop")
    fleet.work()
    fleet.begin(exclude=["n2", "n3"])
    fleet.run(5)
    assert states(fleet) == "finished"


def test_a_sibling_that_has_powered_itself_off_is_down_until_its_owner_stops_it(fleet):
    nodes.shut_down(fleet, "db3")
    fleet.watch()
    fleet.begin(exclude=["n2", "n3"])
    fleet.run(3)
    assert states(fleet) == "left_out"
    assert "one/db3 on n3 does not run (guest powered itself off)" in why(fleet, "n1")
    fleet.power("db3", "stop")
    fleet.begin(exclude=["n2", "n3"])
    fleet.run(5)
    assert states(fleet) == "finished"


def test_an_evacuation_does_not_hide_that_a_sibling_has_crashed(fleet):
    nodes.halt(fleet, "db3", "crash")
    fleet.watch()
    nodes.power_off(fleet, "n3")
    operators.evacuate(fleet, "n3")
    fleet.lead()
    assert fleet.db.rows("SELECT uuid FROM instances WHERE state = 'lost'")
    (member,) = fleet.begin(exclude=["n2", "n3"], dry_run=True).members
    assert "one/db3 on n3 does not run (guest crashed)" in member.why


def test_an_evacuation_does_not_hide_that_a_sibling_has_failed_to_start(fleet):
    fleet.power("db3", "stop")
    fleet.work()
    fleet.replica("db3").can_start = False
    fleet.power("db3", "start")
    fleet.work()
    assert len(fleet.operations("failed")) == 1
    nodes.power_off(fleet, "n3")
    operators.evacuate(fleet, "n3")
    fleet.lead()
    (member,) = fleet.begin(exclude=["n2", "n3"], dry_run=True).members
    assert "one/db3 on n3 does not run (guest had failed before its node was lost)" in member.why


def test_reboots_renew_the_settle_time_only_three_times(fleet):
    fleet.begin(exclude=["n3"])
    fleet.run(6, seconds=1)
    for _ in range(4):
        assert states(fleet) == "finished waiting"
        fleet.power("db1", "reboot")
        fleet.work()
        fleet.run(2, seconds=20)
    assert states(fleet) == "finished left_out"
    assert "one/db1 on n1 keeps rebooting" in why(fleet, "n2")


def test_a_ready_node_says_so_while_it_is_missing(fleet):
    fleet.begin()
    for _ in range(4):
        fleet.lead()
        fleet.work()
    nodes.power_off(fleet, "n1")
    fleet.run(2, seconds=300)
    assert "`fleet maintenance skip n1`" in why(fleet, "n1")
    nodes.power_on(fleet, "n1")
    fleet.lead()
    assert (states(fleet), why(fleet, "n1")) == ("ready waiting waiting", "")


@pytest.mark.parametrize("queued_stops", [0, 1])
def test_a_sibling_that_dies_during_the_wave_sends_the_node_back(fleet, queued_stops):
    fleet.begin()
    for _ in range(1 + queued_stops):
        fleet.lead()
    assert (states(fleet), len(fleet.operations("pending"))) == ("draining waiting waiting", queued_stops)
    nodes.power_off(fleet, "n3")
    fleet.run(1)
    assert (states(fleet), fleet.replica("db1").stops) == ("waiting waiting waiting", 0)
    assert {row["scheduling"] for row in fleet.db.rows("SELECT scheduling FROM nodes")} == {"enabled"}


def test_the_settle_time_outlasts_the_maintenance(fleet):
    for others in (["n2", "n3"], ["n1", "n3"]):
        fleet.begin(exclude=others)
        fleet.run(7, seconds=1)
    assert "to settle" in why(fleet, "n2")


def test_it_pauses_after_each_settled_wave(fleet):
    fleet.begin(exclude=["n3"], pause_after_wave=True)
    for expected in ("finished waiting", "finished finished"):
        maintenance.resume(fleet.ctx, by=FLEET)  # a repeat does not end the next pause
        fleet.run(6, seconds=1)
        assert (states(fleet), fleet.shown().is_paused) == (expected, False)
        fleet.run(2, seconds=61)
        assert (states(fleet), fleet.shown().is_paused) == (expected, True)
        maintenance.resume(fleet.ctx, by=FLEET)
    fleet.run(2)
    assert fleet.shown().task.state == "done"
