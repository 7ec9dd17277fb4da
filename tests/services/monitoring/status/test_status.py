"""`fleet status`: each cause turns its own line to no, and has a next step."""

import json
import threading
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer, SimpleHTTPRequestHandler

import pytest

from fleet.cli import app
from fleet.client import Client
from fleet.ledger.backup import history, offsite
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db import replication
from fleet.ledger.nodes import node_registry, recovery_obstacles, samples
from fleet.ledger.records.access import expiries
from fleet.ledger.records.control_plane import cluster_config, conditions, reconcilers
from fleet.model.access.actor import FLEET
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.model.conditions.notification import Tracked
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.fencing.fence_conditions import FenceReason, FenceRefusal
from fleet.model.fencing.fence_devices import parse_devices
from fleet.queue import redundancy
from fleet.services.access.authentication import Caller
from fleet.services.conditions import catalogue, of_status
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.monitoring import guest_troubles, overview, rule_check
from fleet.services.monitoring.status import control_plane, node_losses
from fleet.services.monitoring.status.report import StatusReader
from tests.support.api.api_client import client_for
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.services import placement_setup
from tests.support.services.reschedule_setup import running

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
MEMBER = replication.Member(
    serves=True, cluster_size=3, is_paused=False, stalls_cluster=False, clock=replication.ClockOffset(0, 0)
)
REPLICA = {"tags": {"db": "shop"}, "affinity": {"require_without_tag": ["db=shop"]}}


@pytest.fixture
def members(monkeypatch):
    states = {f"{host}:3306": MEMBER for host in HOSTS}
    monkeypatch.setattr(control_plane, "database_states", lambda _db: states)
    return states


@pytest.fixture
def sentinels(monkeypatch):
    primary, *replicas = (redundancy.Address(host, 6379) for host in HOSTS)
    view = redundancy.SentinelView(primary=primary, is_primary_up=True, votes_needed=2, promotable=replicas)
    views = {redundancy.Address(host, 26379): view for host in HOSTS}
    monkeypatch.setattr(redundancy, "read", lambda _client: redundancy.Redundancy(sentinels=views))
    return views


@pytest.fixture
def api_urls(tmp_path):
    """Each is ready while its folder has the file `readyz`."""
    urls = []
    with ExitStack() as stack:
        for host in HOSTS:
            (tmp_path / host).mkdir()
            (tmp_path / host / "readyz").touch()
            handler = partial(SimpleHTTPRequestHandler, directory=tmp_path / host)
            server = stack.enter_context(HTTPServer((host, 0), handler))
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
            urls.append(f"http://{host}:{server.server_port}")
        yield urls


@pytest.fixture
def ctx(db, lease, members, sentinels, api_urls, tmp_path):
    """Three nodes, of which any may die. `a` runs a guest."""
    context = placement_setup.context(db, AUTO_EVACUATE="true")
    for name in "abc":
        placement_setup.node(db, context, name, cpus=8, storage="nfs")
        reconcilers.announce(db, name)
    running(context, {"name": "web", "cpus": 5, "placement": {"node": "a"}})
    overview.store_sums(db, lease)
    history.record_success(db, "a", "/backup")
    forecast(db)
    settings = replace(context.settings, api_url=",".join(api_urls), redis_url=f"unix://{tmp_path}/unused")
    return replace(context, settings=settings)


def forecast(db, **reasons):
    refusals = {node: FenceRefusal(reason, f"it is {reason}") for node, reason in reasons.items()}
    db.unit(lambda conn: recovery_obstacles.store(conn, refusals, {}))


def problems(ctx):
    checks = StatusReader(ctx).read().checks
    return {check.subject: str(check.problems) for check in checks if not check.ok}


@pytest.fixture
def command(ctx, monkeypatch, capsys):
    api = client_for(ctx)
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr(Client, "get", lambda _client, path: api.get(path).json())

    def run(*options):
        capsys.readouterr()
        return app.run(["status", *options]), capsys.readouterr().out

    return run


def test_waiting_replicas_and_expiries_are_named_but_the_answer_is_yes(db, ctx, command):
    for node in "abc":
        running(ctx, {"name": f"db-{node}", "cpus": 1, "placement": {"node": node}, **REPLICA})
    expiries.record(db, {"a": expiries.Issued(0, None)})

    code, text = command()

    assert code == 0, text
    conditions, checks = text.split("Could I lose a host now? Yes.")
    assert "db-b on b" in checks
    assert "A certificate of a expired on 1970-01-01.\n            next: Run `ansible-playbook" in conditions


def test_nothing_above_a_no_says_how_the_two_differ(db, lease, command, monkeypatch):
    rule_check.store_count(db, lease, ClusterConfig())
    guest_troubles.store(db, lease)
    assert command()[1].startswith("Needs attention now: nothing.\n\nCould I lose a host now? Yes.")

    monkeypatch.setattr(of_status, "is_meant_to_survive", lambda _ctx: False)
    forecast(db, a=FenceReason.NOT_IN_FILE)

    assert command()[1].startswith("Needs attention now: nothing.\nThe checks below ask something else")


def listed_conditions(ctx):
    return {condition["id"]: condition for condition in client_for(ctx).get("/status").json()["conditions"]}


def store_conditions(db, *ids):
    histories = {}
    for condition_id in ids:
        kind, _, key = condition_id.partition(":")
        condition = Condition(
            kind=ConditionKind(kind), key=key, severity=Severity.WARNING, sentence="Old.", next_step="A.", started_at=1
        )
        histories[condition_id] = Tracked(condition=condition, counts_from=1)
    db.unit(lambda conn: conditions.save_changes(conn, {}, histories))


def test_stored_condition_that_a_check_contradicts_is_left_out(db, ctx):
    repaired = [
        *("cannot_lose_host:room", "galera_member_lost:127.0.0.3:3306", "redis_sentinel_lost:127.0.0.3:26379"),
        *("pool_offline:default@nfs", "offsite_failed", "offsite_overdue", "node_cordoned:a", "guests_unsaved"),
    ]
    repaired += [f"{kind}:a" for probe in catalogue.ledger_probes(ctx) for kind in probe.kinds]
    store_conditions(db, "fence_device_failing:a", *repaired)

    assert "snapshot_damaged:a" in repaired
    assert list(listed_conditions(ctx)) == ["fence_device_failing:a"]  # only the reconciler knows the devices


def test_off_site_line_tells_damaged_sets_from_a_copy_that_has_not_begun(db, ctx, lease):
    def summary():
        return StatusReader(ctx).read().checks[-1].summary

    offsite.set_expected(db, is_expected=True)
    assert summary().endswith("off site: none yet")

    offsite.record(db, lease, damaged_sets=["monday"])
    assert summary().endswith("off site: no complete set is left")


def test_each_no_is_a_condition_at_once_and_in_the_words_of_its_check(db, ctx, members, monkeypatch):
    monkeypatch.setattr(of_status, "is_meant_to_survive", lambda _ctx: True)  # also with SQLite
    store_conditions(db, "cannot_lose_host:database")
    members["127.0.0.3:3306"] = None

    found = listed_conditions(ctx)

    assert list(found) == ["galera_member_lost:127.0.0.3:3306", "cannot_lose_host:database"]
    assert "back 127.0.0.3" in found["cannot_lose_host:database"]["next_step"]
    assert found["cannot_lose_host:database"]["started_at"].startswith("1970")


def test_fencing_follows_a_cordon_before_the_next_forecast(db, ctx):
    samples.set_scheduling(db, "a", "cordoned", by=FLEET)
    assert "a: the node is cordoned" in problems(ctx)["fencing"]

    forecast(db, a=FenceReason.CORDONED)
    samples.set_scheduling(db, "a", "enabled", by=FLEET)
    assert "cordon" not in problems(ctx)["fencing"]


def test_namesakes_are_listed_with_their_ids(db, ctx):
    placement_setup.node(db, ctx, "d", cpus=20)
    for name in ("one", "two", "other"):
        running(placement_setup.process(db), {"name": name, "cpus": 1, "placement": {"node": "d"}})
    execute(db, "UPDATE instances SET name = 'twin' WHERE name IN ('one', 'two')")
    first, second = sorted(row["uuid"][:8] for row in rows(db, "SELECT uuid FROM instances WHERE name = 'twin'"))

    names = [f"{fleet_setup.NAMESPACE}/{name} on d" for name in ("other", f"twin ({first})", f"twin ({second})")]
    assert ", ".join(names) in problems(ctx)["storage"]


def test_no_has_its_next_step_and_exit_code_in_every_format(db, command):
    samples.set_scheduling(db, "a", "cordoned", by=FLEET)
    forecast(db, a=FenceReason.CORDONED)

    for options in ([], ["--json"], ["--csv"], ["--simple"]):
        code, text = command(*options)
        assert code == 1
        assert "fleet node uncordon a" in text
    with Client.from_env() as client:
        (failed,) = [check for check in client.status().checks if not check.ok]
    assert failed.problems[0].detail == "a: the node is cordoned"


class ApiWithoutDatabase(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(503)
        self.send_header("Retry-After", "20")
        self.end_headers()
        self.wfile.write(b'{"code": "database_unavailable"}')


@pytest.mark.timeout(15)
def test_lost_database_is_a_prompt_no(monkeypatch, capsys):
    monkeypatch.setenv("FLEET_KEY", "unused")
    with HTTPServer((HOSTS[0], 0), ApiWithoutDatabase) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()

        code = app.run(["--url", f"http://{HOSTS[0]}:{server.server_port}", "status"])

    assert code == 1
    assert "journalctl -u mariadb" in capsys.readouterr().err


def test_tenant_is_refused(ctx):
    assert client_for(ctx, lambda: Caller(namespace="shop", key="test")).get("/status").status_code == 403


def test_dead_host_leaves_no_spare_vote_but_a_spare_api_and_reconciler(db, ctx, members, sentinels, tmp_path):
    members["127.0.0.3:3306"] = None
    sentinels[redundancy.Address("127.0.0.3", 26379)] = None
    (tmp_path / "127.0.0.3/readyz").unlink()
    reconcilers.withdraw(db, "c")
    assert list(problems(ctx)) == ["database", "redis"]
    assert "bring back 127.0.0.3" in problems(ctx)["database"]
    assert "bring back 127.0.0.3" in problems(ctx)["redis"]

    (tmp_path / "127.0.0.2/readyz").unlink()
    reconcilers.withdraw(db, "b")
    assert list(problems(ctx)) == ["database", "redis", "api", "reconciler"]


@pytest.mark.parametrize(
    ("change", "subject", "text"),
    [
        ("DELETE FROM summaries WHERE name = 'backup'", "backups", "no backup"),
        ("UPDATE summaries SET updated_at = 0 WHERE name = 'backup'", "backups", "overdue"),
        ("UPDATE summaries SET updated_at = 0 WHERE name = 'nodes'", "reconciler", "none has worked"),
        ("DELETE FROM summaries WHERE name = 'recovery_obstacles'", "fencing", "wait a minute"),
        ("UPDATE summaries SET updated_at = 0 WHERE name = 'recovery_obstacles'", "fencing", "out of date"),
        ("UPDATE nodes SET state = 'missing' WHERE name = 'c'", "fencing", "fleet node evacuate c"),
    ],
)
def test_cause_fails_only_its_own_line(db, ctx, change, subject, text):
    execute(db, change)

    found = problems(ctx)

    assert list(found) == [subject]
    assert text in found[subject]


def test_fencing_is_no_once_the_hourly_limit_is_reached(db, ctx):
    fenced = """INSERT INTO fencings (id, node, action, state, requested_by, reason, created_at)
        VALUES (:node, :node, 'off', 'done', 'recovery', '', {now})"""
    execute(db, fenced, node="b")
    assert problems(ctx) == {}

    execute(db, fenced, node="c")
    assert "set-config FENCE_MAX_PER_HOUR 3" in problems(ctx)["fencing"]


def test_node_with_guests_needs_more_than_its_bmc(db, ctx, lease):
    def problems_with(*fallbacks):
        levels = [[{"agent": agent}] for agent in fallbacks]
        nodes = {"a": {"agent": "fence_ipmilan", "fallbacks": levels}, "b": {"agent": "fence_idrac"}}
        Forecaster(ctx, parse_devices({"nodes": nodes}, "")).store(lease)
        return problems(ctx)

    for node in "ab":
        node_registry.report_worker(db, node, {"version": "1"})

    assert "guests on a restart only if the BMC answers" in problems_with()["fencing"]
    assert "add a PDU" in problems_with("/usr/sbin/fence_redfish")["fencing"]
    assert problems_with("fence_apc") == {}


def test_obstacle_is_shown_with_its_age(db, command):
    _, without_obstacle = command()
    forecast(db, a=FenceReason.GUEST_CANNOT_RESTART)
    _, with_obstacle = command()

    assert "obstacles were found" not in without_obstacle
    assert "obstacles were found" in with_obstacle


def test_obstacle_of_an_empty_node_matters_only_for_unknown_guests(db, ctx):
    forecast(db, b=FenceReason.NOT_IN_FILE)
    assert problems(ctx) == {}

    forecast(db, b=FenceReason.GUEST_CANNOT_RESTART)
    assert list(problems(ctx)) == ["fencing"]


def test_storage_and_room_are_judged_without_automatic_recovery(db, ctx):
    cluster_config.store(db, "AUTO_EVACUATE", "false", by=FLEET)
    placement_setup.node(db, ctx, "d", cpus=20)
    running(placement_setup.process(db), {"name": "big", "cpus": 20, "placement": {"node": "d"}})

    found = problems(ctx)

    assert "AUTO_EVACUATE is off" in found["fencing"]
    assert f"local disk: {fleet_setup.NAMESPACE}/big on d'" in found["storage"]
    assert f"can take {fleet_setup.NAMESPACE}/big on d'" in found["room"]


def test_stopped_guest_with_a_local_disk_fails_only_storage(db, ctx):
    placement_setup.node(db, ctx, "d", cpus=20)
    running(placement_setup.process(db), {"name": "big", "cpus": 20, "placement": {"node": "d"}})
    execute(db, "UPDATE instances SET state = 'stopped' WHERE name = 'big'")

    found = problems(ctx)

    assert list(found) == ["storage"]
    assert f"local disk: {fleet_setup.NAMESPACE}/big on d'" in found["storage"]


def test_offsite_copy_counts_once_it_is_configured(db, lease, command):
    def answer(**changes):
        offsite.record(db, lease, **changes)
        return command()

    assert command()[0] == 0
    assert "off site: not configured" in command()[1]
    for changes, problem in [
        ({}, "has no complete set"),
        ({"copied_at_us": now_us(db) - 49 * 3_600_000_000}, "off-site set is overdue"),
        ({"copied_at_us": now_us(db), "failure": "no answer", "host": "a"}, "off-site run failed on a"),
        ({"failure": None, "has_lost_data": True}, "off-site repository had lost data"),
    ]:
        code, text = answer(**changes)
        assert (code, problem in text) == (1, True), text
        assert ("fleet ctl offsite run" in text) == ("lost data" not in problem)
    assert answer(has_lost_data=False)[0] == 0


def test_offline_pool_fails_storage(db, ctx):
    metrics = json.dumps({"storage_pools": {"ceph": {"offline": "it hangs"}}})
    execute(db, "UPDATE node_metrics SET metrics = :metrics", metrics=metrics)

    assert "pool ceph is offline or full on a, b, c" in problems(ctx)["storage"]


def test_large_fleet_keeps_its_node_losses_and_unplanned_ones_are_no(ctx, monkeypatch):
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 2)
    reader = StatusReader(ctx)
    assert reader.read().can_lose_host
    monkeypatch.setattr(node_losses, "PLANNING_SECONDS", 0)

    assert reader.read().can_lose_host
    assert "no time to plan the loss of a" in problems(ctx)["room"]
