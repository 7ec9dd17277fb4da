"""AUTO_RETURN with a stand-in agent. The tests run the reconciler's turns themselves."""

from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.ledger.nodes import fencings, returns
from fleet.ledger.records import events
from fleet.ledger.records.control_plane.leases import LeaseLost
from fleet.ledger.records.history import decisions as stored_decisions
from fleet.model.access.actor import FLEET
from fleet.model.base.timestamps import format_minute
from fleet.model.errors import WorkerSilent
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.fencing import FenceAction
from fleet.model.nodes.node import Scheduling
from fleet.model.request import InstanceRequest
from fleet.services.conditions import of_nodes, of_recovery
from fleet.services.explaining import decisions
from fleet.services.fencing import fence, fence_levels
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.inventory import nodes, sample_calls
from fleet.services.monitoring.status import node_losses
from fleet.services.monitoring.status.report import StatusReader
from fleet.services.notifications import evacuations
from fleet.services.operations.creation.create import create_instance
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import drain
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.domains import ADMIN, ledger_state
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.sites import OTHERS
from tests.support.services.probed import probed
from tests.support.services.sampled_nodes import put_into_maintenance

pytestmark = pytest.mark.system
WEEK_SECONDS = 7 * 86_400


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url, monkeypatch):
    monkeypatch.setattr(fence_levels, "REREAD_PAUSE_SECONDS", 0)
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        site.configure(AUTO_RETURN="true", FENCE_MAX_PER_HOUR="10")
        yield site


def scheduling(site):
    return nodes.get(site.db, "n1").scheduling


def evacuate(site):
    site.watch()
    assert site.run(site.evacuation()).state == "done"


def boot(site):
    site.watch()
    site.revive(storage="nfs")
    site.watch()


def cordon(site):
    drain.set_scheduling(site.context, "n1", Scheduling.CORDONED, ADMIN)


def fence_by_hand(site):
    fence.request(site.context, "n1", FenceAction.OFF, ADMIN.by)


def at(site, point, action):
    site.fault.side_effect = lambda reached: action() if reached == point else None


def conditions(site):
    found = probed(site.db, of_nodes.cordon_probe(site.context)) | probed(site.db, of_recovery.probe(site.context))
    return {name: condition.severity for name, condition in found.items()}


def test_hung_node_is_switched_on_after_its_evacuation_and_opened_after_its_probation(site):
    site.watch(0, 0)
    assert (site.agent.calls, site.return_state()) == (["status n1", "off n1", "status n1"], "switch_on")

    site.run(site.evacuation())
    site.watch()
    assert (site.switched(), site.return_state()) == (["off n1", "on n1"], "awaited")
    (result,) = evacuations.read(site.db, 0).results
    assert result.returning.name == "n1"

    boot(site)
    site.pass_probation(800)
    assert (site.return_state(), scheduling(site)) == ("probation", "cordoned")
    assert conditions(site) == {"node_cordoned:n1": "info"}
    assert site.states("n1") == {}

    site.pass_probation(100)
    assert (site.return_state(), scheduling(site), conditions(site)) == (None, "enabled", {})
    changes = [event for event in events.listing(site.db, "node", "n1") if event.message == returns.CHANGED]
    assert [event.payload["state"] for event in changes] == ["opened", "probation", "awaited", "switch_on"]


def test_status_gives_the_end_of_the_probation_and_asks_for_no_action(site):
    def room_step():
        (room,) = [check for check in StatusReader(site.context).read().checks if check.subject == "room"]
        (problem,) = room.problems
        return problem.next_step

    evacuate(site)
    boot(site)
    site.schedule("cordoned", *(name for name in OTHERS if name != home_of_guest(site)))
    (returning,) = returns.under_way(site.db)
    end = format_minute(returning.healthy_since + 900_000_000)

    cordon_step = probed(site.db, of_nodes.cordon_probe(site.context))["node_cordoned:n1"].next_step
    assert cordon_step == f"Wait. If it stays healthy, fleet uncordons it at about {end}."
    assert room_step() == f"wait until about {end}, when fleet uncordons n1"

    execute(site.db, "UPDATE nodes SET has_failed_twice = 1 WHERE name = 'n1'")
    assert room_step().startswith("open or add a node")


def test_fast_pace_has_five_minutes_of_probation(site):
    evacuate(site)
    boot(site)
    site.configure(RECOVERY_PACE="fast")

    site.pass_probation(300)

    assert scheduling(site) == "enabled"


def test_nothing_returns_without_the_setting(site):
    site.configure(AUTO_RETURN="false")
    site.fail_and_return()

    assert (site.agent.calls, scheduling(site)) == (["off n1", "status n1"], "cordoned")


@pytest.mark.parametrize("script", ["exit 0", "exit 1"])
def test_node_that_stays_off_is_switched_on_only_once(site, script):
    site.agent.on("on", script)
    evacuate(site)

    site.watch(0, 3600, 3600)

    assert (site.switched(), site.return_state()) == (["off n1", "on n1"], "awaited")


def test_silent_device_is_asked_again_later(site):
    evacuate(site)
    site.agent.on("status", "rm status.sh; exit 1")
    site.watch(0, 299)
    assert (site.switched(), site.return_state()) == (["off n1"], "switch_on")

    site.watch(1)

    assert site.switched() == ["off n1", "on n1"]


@pytest.mark.parametrize(("fails", "switched_on"), [("none", ["on n1"]), ("n1", ["on a", "on b"])])
def test_only_what_the_fencing_has_cut_is_switched_on(site, fails, switched_on):
    outlets = FenceDevice(str(site.agent.program), {"plug": "a,b"})
    site.devices["n1"] = replace(site.devices["n1"], fallbacks=((outlets,),))
    site.lose_power("b")  # the host runs on one power supply
    site.agent.on("off", f'[ "$plug" != {fails} ] || exit 1')
    evacuate(site)

    site.watch()

    assert [call for call in site.switched() if call.startswith("on")] == switched_on


def test_node_that_lost_its_power_stays_off_and_gets_the_probation_when_it_returns(site):
    site.lose_power()
    evacuate(site)
    site.watch(0, 3600)
    assert (site.switched(), site.return_state()) == (["off n1"], "awaited")

    boot(site)
    site.pass_probation()

    assert scheduling(site) == "enabled"


@pytest.mark.parametrize("point", ["reconciler_after_power_off", "reconciler_after_power_on"])
def test_next_leader_continues_the_return(site, point):
    at(site, point, site.elect)
    with pytest.raises(LeaseLost):  # noqa: PT012  # either step may meet the point
        evacuate(site)
        site.watch()

    site.new_leader()
    site.fail_and_return()

    assert (site.switched().count("on n1"), scheduling(site)) == (1, "enabled")


def test_waiting_guest_delays_the_power_only_for_a_minute_and_starts_at_home(site):
    site.watch()
    site.schedule("cordoned", *OTHERS)
    task = site.step(site.evacuation())
    site.watch()
    assert site.switched() == ["off n1"]

    execute(site.db, "UPDATE tasks SET created_at = created_at - 60000000")
    boot(site)

    assert (site.switched(), site.step(task).state) == (["off n1", "on n1"], "failed")
    assert ledger_state(site, site.guest) == ("running", "n1", 1)


@pytest.mark.parametrize("command", [cordon, fence_by_hand])
@pytest.mark.parametrize("moment", ["during the fencing", "during the evacuation", "during the read", "in probation"])
def test_what_an_operator_has_closed_or_switched_off_stays_so(site, command, moment, monkeypatch):
    if moment == "during the fencing":
        at(site, "reconciler_after_power_off", lambda: command(site))
    evacuate(site)
    if moment == "during the evacuation":
        command(site)
    if moment == "during the read":
        read = fence_levels.read

        def read_then_command(*arguments):
            monkeypatch.setattr(fence_levels, "read", read)
            readings = read(*arguments)
            command(site)
            return readings

        monkeypatch.setattr(fence_levels, "read", read_then_command)
    boot(site)
    if moment == "in probation":
        command(site)

    site.pass_probation()

    assert (scheduling(site), site.return_state()) == ("cordoned", None)
    assert ("on n1" in site.switched()) == (moment == "in probation")


def test_cordon_during_the_last_question_to_the_worker_holds(site):
    evacuate(site)
    boot(site)
    site.give_workers(lambda *_: cordon(site))

    site.pass_probation()

    assert (scheduling(site), site.return_state()) == ("cordoned", None)


def test_node_that_an_operator_has_fenced_is_evacuated_and_stays_off(site):
    fence_by_hand(site)
    site.fail_and_return()

    assert (site.switched(), scheduling(site)) == (["off n1"], "cordoned")


@pytest.mark.parametrize(("is_reopened", "return_state"), [(True, "switch_on"), (False, None)])
def test_operators_fencing_counts_until_the_node_is_on_and_uncordoned(site, is_reopened, return_state):
    if is_reopened:
        cordon(site)
    fence_by_hand(site)
    earlier = "created_at - 5000000"
    execute(site.db, f"UPDATE fencings SET state = 'interrupted', finished_at = {earlier}, created_at = {earlier}")
    if is_reopened:
        drain.set_scheduling(site.context, "n1", Scheduling.ENABLED, ADMIN)

    site.watch()

    assert (site.switched(), site.return_state()) == (["off n1"], return_state)


def test_turning_the_setting_off_ends_the_return_for_good(site):
    evacuate(site)
    for value in ("false", "true"):
        site.configure(AUTO_RETURN=value)
        site.watch()

    assert (site.switched(), site.return_state()) == (["off n1"], None)


def test_maintenance_holds_the_return(site):
    evacuate(site)
    boot(site)
    put_into_maintenance(site.db, "n1")
    site.pass_probation()
    assert scheduling(site) == "cordoned"

    execute(site.db, "DELETE FROM maintenance_nodes")
    site.watch()

    assert scheduling(site) == "enabled"


def goes_missing_between_two_turns(site):
    site.silence("n1", 121)
    site.revive(storage="nfs")


LAPSES = {
    "missing": goes_missing_between_two_turns,
    "silent worker": lambda site: site.give_workers(Mock(side_effect=WorkerSilent(""))),
    "clock steps back": lambda site: execute(site.db, "UPDATE nodes SET healthy_since = healthy_since + 3600000000"),
}


@pytest.mark.parametrize("lapse", LAPSES)
def test_probation_begins_again_after_a_lapse(site, lapse):
    evacuate(site)
    boot(site)
    LAPSES[lapse](site)

    site.pass_probation()

    assert (site.return_state(), scheduling(site)) == ("awaited", "cordoned")


def empty_and_silent(site):
    site.fail_and_return()
    drain.set_scheduling(site.context, "n1", Scheduling.ENABLED, ADMIN)
    site.die_again()
    site.agent.reset()


def test_empty_node_that_hangs_is_fenced_and_switched_on(site):
    empty_and_silent(site)
    site.fail_and_return()

    assert (site.switched(), scheduling(site)) == (["off n1", "on n1"], "enabled")


@pytest.mark.parametrize("case", ["stopped daemons", "worker answers", "silent device", "no setting"])
def test_empty_node_keeps_its_power_unless_it_hangs(site, case):
    empty_and_silent(site)
    if case == "stopped daemons":
        site.as_node("n1").call(sample_calls.announce_stop, "n1")
    if case == "worker answers":
        site.give_workers(Mock(return_value={}))
    if case == "silent device":
        site.agent.on("status", "exit 1")
    if case == "no setting":
        site.configure(AUTO_RETURN="false")

    site.watch(0, 60, 60)

    assert (site.switched(), scheduling(site)) == ([], "enabled")


def test_empty_node_whose_power_returns_gets_time_to_boot(site):
    empty_and_silent(site)
    site.agent.on("status", "rm status.sh; exit 1")
    site.watch(0, 60, 540, 0)
    assert site.switched() == []

    site.watch(60, 0)

    assert site.switched() == ["off n1"]


def fail_twice(site):
    site.fail_and_return()
    site.die_again()
    site.fail_and_return()


def test_second_failure_in_a_week_keeps_the_node_closed_until_an_uncordon(site):
    fail_twice(site)
    assert (site.switched().count("on n1"), site.return_state(), scheduling(site)) == (2, "last_resort", "cordoned")
    assert conditions(site) == {"node_failed_twice:n1": "warning"}

    drain.set_scheduling(site.context, "n1", Scheduling.ENABLED, ADMIN)
    assert conditions(site) == {}
    site.die_again()
    site.fail_and_return()

    assert scheduling(site) == "enabled"


def test_fencing_in_probation_is_a_second_failure(site):
    evacuate(site)
    boot(site)
    site.die_again()
    site.fail_and_return()

    assert site.return_state() == "last_resort"


def test_failure_is_forgotten_after_a_week(site):
    site.fail_and_return()
    execute(site.db, f"UPDATE nodes SET failed_at = failed_at - {WEEK_SECONDS}000000")
    site.die_again()
    site.fail_and_return()

    assert scheduling(site) == "enabled"


def home_of_guest(site):
    return ledger_state(site, site.guest)[1]


def leave_only_the_last_resort(site):
    fail_twice(site)
    home = home_of_guest(site)
    site.schedule("cordoned", *(name for name in OTHERS if name != home))
    site.publish(storage="nfs")
    return home


def test_last_resort_takes_only_what_fits_nowhere_else(site):
    fail_twice(site)
    first = home_of_guest(site)
    for name in OTHERS:  # n1 would rank first
        site.publish(name, storage="nfs", cpu_load_1=2)
    site.silence(first)
    site.watch()
    site.run(site.evacuation(first))

    assert home_of_guest(site) not in {"n1", first}


def test_evacuation_and_its_forecast_use_the_last_resort_but_a_create_does_not(site):
    home = leave_only_the_last_resort(site)
    assert home not in Forecaster(site.context, site.devices).find()
    assert node_losses.assess(site.context).stranded == []

    site.silence(home)
    site.watch()
    assert site.run(site.evacuation(home)).state == "done"

    assert (ledger_state(site, site.guest), scheduling(site)) == (("running", "n1", 1), "cordoned")
    (last, *_) = rows(site.db, "SELECT id FROM decisions ORDER BY created_at DESC")
    assert not decisions.replay(site.db, stored_decisions.get(site.db, last["id"])).refused
    request = InstanceRequest(name="new", cpus=1, memory_mb=512, disk_gb=1)
    assert isinstance(create_instance(site.context, "system", request, by=FLEET), Refusal)


def test_companions_go_to_the_last_resort_together(site):
    home = leave_only_the_last_resort(site)
    together = {"tags": ["app"], "affinity": {"require_with_tag": ["app"]}}
    members = [site.create("first", tags=["app"]), site.create("second", **together)]
    site.work()

    site.silence(home)
    site.watch()
    site.run(site.evacuation(home))

    assert [ledger_state(site, member.uuid) for member in members] == [("running", "n1", 1)] * 2


def test_operators_cordon_closes_the_last_resort_also_after_the_decision(site):
    home = leave_only_the_last_resort(site)
    site.silence(home)
    site.watch()

    ctx = replace(site.context, fault=lambda point: point == "place_after_decide" and cordon(site))
    task = site.step(site.step(site.evacuation(home), ctx), ctx)

    assert ([move.state for move in task.moves], site.return_state()) == (["waiting"], None)
    assert fencings.listing(site.db, 1)[0].state == "done"
