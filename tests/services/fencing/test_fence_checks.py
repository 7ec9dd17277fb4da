"""Each reason against a fencing ends with its danger, and is a condition until then."""

from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.ledger.nodes import fence_tests, outages
from fleet.ledger.records import instances
from fleet.model.domains.domain import StopCause
from fleet.model.errors import WorkerSilent
from fleet.model.fencing.fence_conditions import FenceReason
from fleet.services.conditions import of_recovery
from fleet.services.fencing import daily_test, fence_levels
from fleet.services.inventory import sample_calls
from fleet.services.operations.node import guests
from fleet.services.tasks import runner, steps
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.domains import ledger_state
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.sites import OTHERS
from tests.support.services.probed import probed
from tests.support.services.sampled_nodes import put_into_maintenance

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url, monkeypatch):
    monkeypatch.setattr(fence_levels, "REREAD_PAUSE_SECONDS", 0)
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site


def conditions(site):
    return probed(site.db, of_recovery.probe(site.context))


def stop_daemons(site):
    site.as_node("n1").call(sample_calls.announce_stop, "n1")


def use_up_the_limit(site):
    for number in range(2):
        execute(
            site.db,
            f"""INSERT INTO fencings (id, node, action, state, requested_by, reason, outage_at, created_at)
            VALUES ('{number}', 'n4', 'off', 'failed', 'recovery', '', {number}, {{now}} - 3000000000)""",
        )


def silence_majority(site):
    for name in ("n3", "n4"):
        site.silence(name, 400)


CAUSES = {
    "clean_stop": stop_daemons,
    "too_many_missing": silence_majority,
    "hourly_limit": use_up_the_limit,
    "other_evacuation": lambda site: site.evacuate("n4"),
}


@pytest.mark.parametrize("reason", CAUSES)
def test_node_that_reads_as_off_twice_is_recovered(site, reason):
    site.give_workers(Mock(side_effect=WorkerSilent("")))
    CAUSES[reason](site)
    site.watch(0, 60, 60)
    assert f"({reason})" in conditions(site)["fencing_refused:n1"].sentence

    site.lose_power()
    site.watch(60, 19)
    assert site.switched() == []
    site.watch(1)

    assert site.run(site.evacuation()).state == "done"
    assert (ledger_state(site, site.guest)[0], conditions(site)) == ("running", {})


def test_each_reason_has_words():
    assert {*of_recovery.REFUSALS, FenceReason.DISABLED, FenceReason.UNKNOWN} == set(FenceReason)


def test_reboot_that_reads_as_off_now_and_then_is_left_alone(site):
    stop_daemons(site)
    for _ in range(2):
        site.lose_power()
        site.watch(60)
        (site.agent.folder / "n1.off").unlink()
        site.watch(20)

    assert (site.agent.calls, site.fencing_states()) == (["status n1"] * 4, [])


def test_node_that_is_switched_on_at_the_last_moment_keeps_its_power(site):
    stop_daemons(site)
    site.lose_power()
    site.fault.side_effect = lambda _point: site.agent.reset()

    site.watch(0, 20)

    assert (site.agent.calls, site.fencing_states()) == (["status n1"], ["cancelled"])


PROTECTIONS = {
    "manual": lambda site: site.devices.update(n1=replace(site.devices["n1"], manual=True)),
    "cordon": lambda site: site.schedule("cordoned", "n1"),
    "maintenance": lambda site: put_into_maintenance(site.db, "n1"),
}


@pytest.mark.parametrize("protection", PROTECTIONS)
def test_operator_protects_even_a_node_that_is_off(site, protection):
    PROTECTIONS[protection](site)
    site.lose_power()

    site.watch(0, 60, 60)

    assert site.agent.calls == []
    site.assert_nothing_restarts()


@pytest.mark.parametrize(
    ("announce", "seconds", "switched"),
    [
        (sample_calls.announce_stop, 86_400, []),
        (sample_calls.announce_shutdown, 1300, []),
        (sample_calls.announce_shutdown, 1380, ["off n1"]),
    ],
    ids=["stopped daemons", "slow reboot", "reboot that hangs"],
)
def test_node_that_is_on_loses_its_power_only_if_its_shutdown_hangs(site, announce, seconds, switched):
    site.as_node("n1").call(announce, "n1")
    site.silence("n1", seconds)

    site.watch(0, 60)

    assert site.switched() == switched


@pytest.mark.parametrize(
    ("announcements", "switched"),
    [
        ([sample_calls.announce_shutdown], ["off n1"]),
        ([sample_calls.announce_shutdown, sample_calls.announce_stop], []),
    ],
    ids=["hangs after its boot", "daemons stopped after its boot"],
)
def test_report_of_a_boot_ends_the_wait_for_a_shutdown(site, announcements, switched):
    node = site.as_node("n1")
    for announce in announcements:
        node.call(announce, "n1")
        execute(site.db, "UPDATE nodes SET stopped_at = stopped_at - 1, shutdown_at = shutdown_at - 1")
    guest = instances.get(site.db, site.guest)
    node.call(guests.report_state, guest.node_id, guest.uuid, guest.updated_at_us, running=False, cause=StopCause.HOST)

    site.watch(0, 60)

    assert site.switched() == switched


def test_device_that_reads_a_living_node_as_off_is_never_believed(site):
    ask = Mock(return_value={})
    site.give_workers(ask)
    stop_daemons(site)
    site.lose_power()
    site.watch()
    ask.side_effect = WorkerSilent("")  # the worker is stopped too, and the guests run on
    site.silence("n1", 86_400)
    execute(site.db, "UPDATE fencings SET finished_at = finished_at - 86400000000")

    site.new_leader()
    site.watch(0, 60, 3600)

    assert (site.switched(), site.refusals(), site.alerts()) == ([], ["clean_stop", "failed_before"], ["n1"])
    site.assert_nothing_restarts()


def test_device_that_has_failed_its_daily_test_with_off_proves_nothing(site):
    site.db.unit(lambda conn: fence_tests.store(conn, "n1", 2, daily_test.READS_OFF))
    stop_daemons(site)
    site.lose_power()

    site.watch(0, 60, 60)

    site.assert_nothing_restarts()


@pytest.mark.parametrize("other", ["cordoned", "stopped", "dead for long"])
def test_node_whose_silence_has_another_cause_is_not_among_too_many(site, other):
    site.silence("n4", 3600 if other == "dead for long" else 421)
    if other == "cordoned":
        site.schedule("cordoned", "n4")
    if other == "stopped":
        site.as_node("n4").call(sample_calls.announce_stop, "n4")

    site.watch()

    assert site.switched() == ["off n1"]


@pytest.mark.parametrize(("others", "switched"), [(["n4"], ["off n1"]), (["n3", "n4"], [])])
def test_only_a_silent_majority_holds_for_longer_than_ten_minutes(site, others, switched):
    for name in others:
        site.silence(name)
    site.watch()
    assert (site.refusals(), site.switched()) == (["too_many_missing"], [])

    for name in ("n1", *others):
        site.silence(name, 600)
    site.watch()

    assert site.switched() == switched


def test_node_that_stays_off_after_a_general_power_cut_needs_no_time_to_boot(site):
    site.configure(RECOVERY_PACE="fast")
    site.silence("n1", 3600)
    site.lose_power()
    site.steady_seconds = 14
    site.watch(0, 20)
    assert (site.agent.calls, conditions(site)["fencing_refused:n1"].severity) == ([], "warning")

    site.steady_seconds = 15
    site.watch(0, 10, 10)

    assert site.run(site.evacuation()).state == "done"


def age_fencings(site, seconds):
    site.silence("n1", seconds)
    earlier = ", ".join(
        f"{column} = {column} - {seconds}000000" for column in ("created_at", "finished_at", "outage_at")
    )
    execute(site.db, f"UPDATE fencings SET {earlier}")


def test_failed_fencing_is_repeated_with_growing_pauses_and_uses_up_the_limit_only_once(site):
    site.agent.on("off", "exit 1")
    site.watch()
    for attempts, pause in enumerate((30, 30, 120, 240, 480, 960, 1800, 1800), start=1):
        age_fencings(site, pause - 25)
        site.watch()
        assert len(site.fencing_states()) == attempts
        age_fencings(site, 25)
        site.watch()
    assert outages.read(site.db).attempts == 0

    site.agent.on("off", "")
    age_fencings(site, 1800)
    site.watch()

    assert site.run(site.evacuation()).state == "done"


def test_node_that_goes_off_during_the_back_off_is_recovered_at_once(site):
    site.agent.on("off", "[ -e n1.off ] || exit 1")
    for _ in range(3):
        site.watch()
        age_fencings(site, 30)
    site.lose_power()

    site.watch()

    assert site.fencing_states() == ["failed", "failed", "failed", "done"]


def test_move_to_a_dead_node_does_not_keep_that_node_from_being_fenced(site):
    site.watch()
    (move,) = site.step(site.evacuation()).moves
    site.silence("n4" if move.destination != "n4" else "n3")
    assert (move.state, outages.read(site.db).being_evacuated) == ("moving", "n1")

    site.silence(move.destination)

    assert outages.read(site.db).being_evacuated is None


def test_evacuation_goes_on_after_three_failed_attempts(site, monkeypatch):
    site.watch()
    task = site.evacuation()
    pauses = []
    for _ in range(5):
        (move,) = site.step(task).moves
        execute(site.db, "UPDATE operations SET lease_expires_at = 0 WHERE kind = 'evacuate'")
        execute(site.db, "UPDATE task_moves SET retry_at = 0")
        for _ in range(2):  # the first step fails the stalled move, and the second lets it wait
            runner.advance(site.context, site.lease, task.id)
        task = steps.get(site.context, task.id)
        (move,) = task.moves
        pauses.append((move.retry_at - task.read_at) / 1e6)
    assert [pause > limit for pause, limit in zip(pauses, (3, 3, 30, 60, 120), strict=True)] == [False] * 2 + [True] * 3
    execute(site.db, "UPDATE tasks SET created_at = created_at - 180000000")
    assert "attempt 5 failed" in conditions(site)["evacuation_waiting:n1"].sentence
    assert conditions(site)["evacuation_waiting:n1"].next_step.endswith("or bring n1 back.")
    with monkeypatch.context() as patch:
        patch.setattr(of_recovery, "opening_times", lambda _ctx: {"n1": 0})
        assert conditions(site)["evacuation_waiting:n1"].next_step.endswith("UTC, when fleet uncordons n1.")

    assert site.run(task).state == "done"
    assert ledger_state(site, site.guest)[1] in OTHERS
