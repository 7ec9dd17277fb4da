"""Fencing with a stand-in agent. The tests run the reconciler's turns themselves."""

import threading
from contextlib import closing
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import Mock

import pytest

from fleet.agent.node.questions import answer_question
from fleet.ledger.checks import retention
from fleet.ledger.nodes import fencings, node_registry, outages
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.control_plane.leases import LeaseLost
from fleet.model.access.actor import FLEET
from fleet.model.errors import ApiUnavailable, Conflict, Forbidden, QueueUnavailable, WorkerSilent, WorkerUnavailable
from fleet.model.fencing.fencing import FenceAction
from fleet.queue.connection import connect
from fleet.queue.questions import Questions
from fleet.services.audit.adopt import adopt
from fleet.services.fencing import fence, fence_agent, fence_levels
from fleet.services.fencing.service_watch import ApiProbe, ServiceWatch
from fleet.services.inventory import nodes, sample_calls
from fleet.services.tasks import steps
from tests.servers import HOST, wait_until
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.domains import ADMIN, compare, foreign, ledger_state, put
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.sites import OTHERS

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url, monkeypatch):
    monkeypatch.setattr(fence_levels, "REREAD_PAUSE_SECONDS", 0)
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site


def at(point, action):
    return lambda reached: action() if reached == point else None


def test_missing_node_is_fenced_and_evacuated_once(site):
    site.turn()

    (fencing,) = fencings.listing(site.db, 10)
    assert (fencing.state, fencing.automatic, fencing.power) == ("done", True, "off")
    assert nodes.get(site.db, "n1").scheduling == "cordoned"
    task = site.run(steps.get(site.context, fencing.task_id))
    assert (task.state, task.details["rebuild"], task.moves[0].details["action"]) == ("done", False, "restart")
    assert ledger_state(site, site.guest) == ("running", task.moves[0].destination, 1)
    site.turn()
    assert (site.agent.calls, site.refusals(), site.alerts()) == (["off n1", "status n1"], [], [])


def test_nothing_happens_by_default_or_before_the_time(site):
    cluster_config.reset(site.db, "AUTO_EVACUATE", by=FLEET)
    site.turn()
    site.configure(AUTO_EVACUATE="true")
    site.publish("n1", storage="nfs")
    site.silence("n1", 360)  # missing for 240 s
    site.turn()

    assert (site.agent.calls, site.refusals(), site.fencing_states()) == ([], [], [])


def adopted(site):
    site.publish("n1", storage="nfs")
    domain = put(site, "n1", foreign("old"))
    answering = replace(site.context, ask=lambda _node, asked: answer_question(site.drivers, "", asked))
    adopt(answering, "n1", domain.name, by=FLEET)
    site.silence("n1")


def uncharged_domain(site):
    put(site, "n1", replace(foreign("stray"), owned=True))
    compare(site, "n1")


def stopped(site):
    site.stop(site.guest)
    site.dead = frozenset()
    site.work()


def unlisted_domains(site):
    execute(site.db, """UPDATE node_metrics SET failed = '{{"domains": "libvirt hangs"}}'""")


def other_evacuation(site):
    site.evacuate("n4")


def used_up(site):
    for number in range(2):
        execute(
            site.db,
            f"""INSERT INTO fencings (id, node, action, state, requested_by, reason, created_at)
            VALUES ('{number}', 'n4', 'off', 'failed', 'recovery', '', {{now}} - 3000000000)""",
        )


def redis_fails(site):
    site.give_workers(Questions(connect(f"unix://{site.folder}/no-redis", blocking=True)).ask)


OBJECTIONS = {
    "not in the file": ("not_in_file", lambda site: site.devices.pop("n1")),
    "manual": ("manual", lambda site: site.devices.update(n1=replace(site.devices["n1"], manual=True))),
    "cordoned": ("cordoned", lambda site: site.schedule("cordoned", "n1")),
    "draining": ("draining", lambda site: site.schedule("draining", "n1")),
    "clean stop": ("clean_stop", lambda site: site.as_node("n1").call(sample_calls.announce_stop, "n1")),
    "worker answers": ("worker_answers", lambda site: site.give_workers(Mock(return_value={}))),
    "malformed answer": ("worker_answers", lambda site: site.give_workers(Mock(side_effect=WorkerUnavailable("")))),
    "redis fails": ("queue_error", redis_fails),
    "local disk": ("guest_cannot_restart", lambda site: site.resample(storage="")),
    "adopted": ("guest_cannot_restart", adopted),
    "foreign": ("guest_cannot_restart", lambda site: site.resample(cpu_foreign_vcpus=2)),
    "domains unknown": ("guest_cannot_restart", unlisted_domains),
    "domain without charge": ("guest_cannot_restart", uncharged_domain),
    "no destination": ("guest_cannot_restart", lambda site: site.schedule("cordoned", *OTHERS)),
    "only a stopped guest": ("no_guest", stopped),
    "other evacuation": ("other_evacuation", other_evacuation),
    "hourly limit": ("hourly_limit", used_up),
    "two of four missing": ("too_many_missing", lambda site: site.silence("n4", 121)),
    "gap": ("service_gap", lambda site: setattr(site, "steady_seconds", 299)),
}
ENDED_BY_OFF = {
    "clean_stop",
    "guest_cannot_restart",
    "no_guest",
    "other_evacuation",
    "hourly_limit",
    "too_many_missing",
}


@pytest.mark.system
@pytest.mark.parametrize("case", OBJECTIONS)
def test_refusal_is_one_event_and_cuts_no_power(site, case):
    reason, cause = OBJECTIONS[case]
    cause(site)

    site.turn()
    site.turn()

    assert site.refusals() == [reason]
    assert set(site.agent.calls) == ({"status n1"} if reason in ENDED_BY_OFF else set())
    assert fencings.listing(site.db, 1, node="n1") == []


@pytest.mark.parametrize(
    ("reason", "change"),
    [
        OBJECTIONS["cordoned"],
        OBJECTIONS["no destination"],
        OBJECTIONS["gap"],
        ("other_fencing", lambda site: fence.request(site.context, "n4", FenceAction.OFF, ADMIN.by)),
        (None, lambda site: site.publish("n1", storage="nfs")),
        (None, lambda site: site.configure(AUTO_EVACUATE="false")),
    ],
)
def test_conditions_are_checked_again_after_the_record(site, reason, change):
    site.turn(fault=at("reconciler_after_fencing_recorded", lambda: change(site)))

    (fencing,) = fencings.listing(site.db, 10, node="n1")
    assert (fencing.state, site.agent.calls, site.alerts()) == ("cancelled", [], [])
    assert site.refusals() == ([reason] if reason else [])
    site.assert_nothing_restarts()


def test_each_reason_is_reported_again_in_the_next_outage(site):
    for scheduling in ("cordoned", "draining", "cordoned"):
        site.schedule(scheduling, "n1")
        site.turn()
    site.resample()
    site.turn()

    assert site.refusals() == ["cordoned", "draining", "cordoned"]


def test_later_sample_voids_a_clean_stop_and_no_node_announces_anothers(site):
    site.as_node("n1").call(sample_calls.announce_stop, "n1")
    execute(site.db, "UPDATE nodes SET stopped_at = stopped_at - 600000000")
    with pytest.raises(Forbidden):
        site.as_node("n2").call(sample_calls.announce_stop, "n1")
    site.give_workers(Questions(connect(site.redis_url, blocking=True)).ask)

    site.turn()

    assert site.fencing_states() == ["done"]


def test_worker_that_has_answered_gets_the_whole_waiting_time(site):
    ask = Mock(return_value={})
    site.give_workers(ask)
    clock = Mock(return_value=0)
    fencer = fence.Fencer(ctx=replace(site.context, elapsed=clock), devices=site.devices, steady_seconds=lambda _: 300)
    fencer.fence_missing(site.lease)
    ask.side_effect = WorkerSilent("")

    clock.return_value = 299
    fencer.fence_missing(site.lease)
    assert (site.refusals(), site.agent.calls) == (["worker_answers"], [])

    clock.return_value = 300
    fencer.fence_missing(site.lease)
    assert site.fencing_states() == ["done"]


def test_evacuated_nodes_and_old_attempts_do_not_count(site):
    assert site.run(site.evacuate("n4")).state == "done"
    used_up(site)
    execute(site.db, "UPDATE fencings SET created_at = created_at - 601000000")

    site.turn()

    assert site.agent.calls == ["off n1", "status n1"]


def test_evacuation_is_kept_until_its_node_returns(site):
    site.run(site.evacuate("n4"))
    execute(site.db, "UPDATE tasks SET finished_at = 0")

    retention.sweep(site.db, site.lease, site.context.configuration())
    assert [outage.name for outage in outages.read(site.db).outages] == ["n1"]

    site.publish("n4")
    assert retention.sweep(site.db, site.lease, site.context.configuration())["tasks"] == 1


def test_two_missing_nodes_are_tolerated_up_to_a_tenth(site):
    site.silence("n4", 500)
    for number in range(5, 21):
        assert site.switched() == []
        node_registry.register(site.db, NodeIn(name=f"n{number}"), by=FLEET)
        site.turn()

    assert (site.switched(), site.refusals("n4")) == (["off n1"], ["too_many_missing", "no_guest"])


@pytest.mark.parametrize(
    ("action", "script", "reason"),
    [
        ("off", "exit 1", "action=off exited with code 1; the node still reads as on after action=off"),
        ("off", "touch n1.off; exit 2", "action=off exited with code 2"),
        ("off", "exit 0", "the node still reads as on after action=off"),
        ("status", "exit 1", "action=status exited with code 1"),
    ],
)
def test_failed_fencing_restarts_nothing_and_alerts_until_an_evacuation(site, action, script, reason):
    site.agent.on(action, script)

    site.turn()
    site.turn()
    assert site.fencing_states() == ["failed"]
    for _ in range(5):
        site.retry()

    fencing, *earlier = fencings.listing(site.db, 10)
    assert len(earlier) == (5 if "n1.off" in script else 2)
    assert (fencing.state, fencing.reason, site.refusals()) == ("failed", reason, ["failed_before"])
    site.assert_nothing_restarts()
    assert "s3cret" not in str([rows(site.db, f"SELECT * FROM {table}") for table in ("events", "fencings", "nodes")])
    site.silence("n1", 3600)
    execute(site.db, "UPDATE fencings SET finished_at = finished_at - 3600000000")
    assert site.alerts() == ["n1"]
    site.evacuate()
    assert site.alerts() == []


def test_worker_that_answers_after_the_power_off_stops_the_evacuation(site):
    site.give_workers(Mock(side_effect=[WorkerSilent(""), WorkerSilent(""), {}]))

    site.turn()

    assert "may be that of another machine" in fencings.listing(site.db, 1)[0].reason
    assert site.alerts() == ["n1"]
    site.assert_nothing_restarts()


def test_sample_after_the_power_off_stops_the_evacuation(site):
    site.turn(fault=at("reconciler_after_power_off", lambda: site.publish("n1", storage="nfs")))

    assert (site.fencing_states(), site.alerts()) == (["failed"], ["n1"])
    site.assert_nothing_restarts()


@pytest.mark.parametrize(
    ("point", "calls"), [("reconciler_after_fencing_recorded", 0), ("reconciler_after_power_off", 2)]
)
def test_former_leader_stops_and_the_next_begins_anew(site, point, calls):
    site.configure(FENCE_MAX_PER_HOUR="1")
    with pytest.raises(LeaseLost):
        site.turn(fault=at(point, site.elect))
    site.steady_seconds = 0
    site.turn()

    assert (len(site.agent.calls), site.fencing_states(), site.alerts()) == (calls, ["interrupted"], ["n1"])
    assert nodes.get(site.db, "n1").scheduling == "enabled"
    site.assert_nothing_restarts()
    site.steady_seconds = 300
    site.turn()
    assert (len(site.agent.calls), site.fencing_states(), site.alerts()) == (calls + 2, ["interrupted", "done"], [])


def test_agent_does_not_outlive_the_lease(site, monkeypatch):
    monkeypatch.setattr(fence_agent, "WATCH_SECONDS", 0.01)
    site.agent.on("off", "mkfifo never; touch began; read line < never")

    def expire():
        wait_until((site.agent.folder / "began").exists, seconds=60, what="the agent runs")
        execute(site.db, "UPDATE leases SET expires_at = 0")

    thread = threading.Thread(target=expire)
    thread.start()
    with pytest.raises(LeaseLost):
        site.turn()
    thread.join()

    assert not (site.agent.folder / "n1.off").exists()


def test_operator_fences_any_node_of_the_file_and_evacuates_nothing(site):
    site.configure(AUTO_EVACUATE="false")
    site.devices["n2"] = replace(site.devices["n2"], manual=True)
    del site.devices["n3"]

    assert (site.request("n2", "off").state, site.request("n3", "off").state) == ("done", "cancelled")
    assert site.agent.calls == ["off n2", "status n2"]
    site.assert_nothing_restarts()


@pytest.mark.parametrize(
    ("name", "returns", "state"), [("n1", True, "failed"), ("n1", False, "done"), ("n2", True, "done")]
)
def test_operators_fencing_is_repeated_unless_its_missing_node_has_returned(site, monkeypatch, name, returns, state):
    site.configure(AUTO_EVACUATE="false")

    def time_out_once(_level, _watch, before_off):
        before_off()
        monkeypatch.setattr(fence_levels, "switch_off", switch_off)
        if returns:
            site.revive(storage="nfs")
        return fence_levels.Reading(None, "the device did not answer")

    switch_off = fence_levels.switch_off
    monkeypatch.setattr(fence_levels, "switch_off", time_out_once)

    fencing = site.request(name, "off")

    assert fencing.state == state
    assert site.switched() == ([f"off {name}"] if state == "done" else [])
    assert (fence.HAS_RETURNED in fencing.reason) is (state == "failed")


@pytest.mark.parametrize("is_missing_again", [False, True])
def test_waiting_request_spares_a_node_that_has_returned(site, is_missing_again):
    site.configure(AUTO_EVACUATE="false")
    request = fence.request(site.context, "n1", FenceAction.OFF, ADMIN.by)
    site.revive(storage="nfs")
    if is_missing_again:
        site.silence("n1", 130)

    site.turn()

    ended = fencings.get(site.db, request.id)
    assert (ended.state, ended.reason, site.agent.calls) == ("cancelled", fence.HAS_RETURNED, [])


def test_second_outlet_is_spared_if_the_node_returns_after_the_first(site, monkeypatch):
    site.configure(AUTO_EVACUATE="false")
    site.devices["n1"] = replace(site.devices["n1"], options={"plug": "a,b"})
    power_off = Mock(side_effect=lambda _device, _watch: site.revive(storage="nfs"))
    monkeypatch.setattr(fence_agent, "power_off", power_off)

    ended = site.request("n1", "off")

    assert (ended.state, power_off.call_count) == ("failed", 1)
    assert fence.HAS_RETURNED in ended.reason


def test_automatic_fencing_spares_a_node_that_returns_while_its_power_is_read(site, monkeypatch):
    site.configure(AUTO_RETURN="true")

    def hear_from_node(_level, _watch):
        site.publish("n1", storage="nfs")

    monkeypatch.setattr(fence_levels, "read_quickly", hear_from_node)

    site.turn()

    assert (site.fencing_states(), site.switched()) == (["cancelled"], [])


def test_evacuation_by_hand_is_told_that_the_running_one_is_automatic(site):
    site.turn()

    with pytest.raises(Conflict, match="it is fleet's automatic recovery, so wait for its result"):
        site.evacuate()


def test_check_only_reads_and_fails_if_a_live_node_reads_as_off(site):
    site.configure(AUTO_EVACUATE="false")
    for name in ("n1", "n3"):
        (site.agent.folder / f"{name}.off").touch()

    checks = [site.request(name, "check") for name in ("n1", "n2", "n3")]
    site.give_workers(Mock(return_value={}))
    checks.append(site.request("n1", "check"))

    results = [(check.state, check.power) for check in checks]
    assert results == [("done", "off"), ("done", "on"), ("failed", "off"), ("failed", "off")]
    assert (site.agent.calls, site.alerts()) == (["status n1", "status n2", "status n3", "status n1"], [])


def test_request_is_stored_once_and_expires_without_a_reconciler(site):
    site.configure(AUTO_EVACUATE="false")
    first = fence.request(site.context, "n2", FenceAction.OFF, ADMIN.by)
    assert fence.request(site.context, "n2", FenceAction.OFF, ADMIN.by) == first
    execute(site.db, "UPDATE fencings SET created_at = created_at - 120000000")
    assert site.fencing_states() == ["cancelled"]

    site.turn()

    assert (site.fencing_states(), site.agent.calls, fencings.unfinished(site.db)) == (["cancelled"], [], [])


@pytest.mark.parametrize("gap", ["api", "redis", "lease", "leader", "frozen"])
def test_any_gap_begins_the_wait_anew(site, gap):
    clock = Mock(return_value=0)
    probes = {"api": Mock(), "redis": Mock()}
    watch = ServiceWatch(replace(site.context, elapsed=clock), list(probes.values()))

    def probe_after(seconds):
        clock.return_value += seconds
        watch.probe(site.lease)
        return watch.steady_seconds(site.lease)

    assert [probe_after(5) for _ in range(3)] == [0, 5, 10]
    if gap in probes:
        probes[gap].side_effect = [ApiUnavailable("") if gap == "api" else QueueUnavailable(""), None, None]
        assert probe_after(1) == 0
    elif gap == "lease":
        execute(site.db, "UPDATE leases SET expires_at = 0")
        assert probe_after(1) == 0
        execute(site.db, "UPDATE leases SET expires_at = {now} + 3600000000")
    elif gap == "leader":
        site.elect()
    else:
        clock.return_value += 11
    assert watch.steady_seconds(site.lease) == 0
    assert [probe_after(5) for _ in range(2)] == [0, 5]


def test_one_ready_api_is_enough():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response_only(200 if self.path == "/up/readyz" else 503)
            self.end_headers()

    with HTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://{HOST}:{server.server_port}"
        ApiProbe([f"{url}/down", f"{url}/up"], "")()
        with pytest.raises(ApiUnavailable):
            ApiProbe([f"{url}/down"], "")()
        server.shutdown()
