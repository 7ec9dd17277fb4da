"""Rebalancing and making room, from the API to simulated nodes. The tests play the reconciler and the workers."""

import json
import re
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from fleet.cli.app import run
from fleet.cli.printing.refusal_text import remedy_lines
from fleet.client import Client, Response
from fleet.ledger.nodes import node_registry, spawns
from fleet.ledger.records import instances
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.queue import deadlines
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.request import InstanceRequest
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.model.tasks.task import TaskKind
from fleet.services.backtest import window
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.tasks import loss_report, make_room, planned_moves, rebalance, runner, steps
from tests.servers import wait_until
from tests.support.api.api_client import ADMIN
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import carry_on, running
from tests.support.rigs.planned_cluster import Cluster
from tests.support.rigs.rig import assert_made_once
from tests.support.services.rule_setup import apart

pytestmark = pytest.mark.system

LARGE = {"name": "large", "cpus": 32, "memory_mb": 512}


@pytest.fixture
def fleet(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[Cluster]:
    made = Cluster(tmp_path, mariadb_ledger_url, redis_url)
    with made.api:
        yield made
    made.close()


def test_moves_pass_the_guard_and_a_moved_instance_rests(fleet: Cluster) -> None:
    fleet.fill(n1=[17] * 5, n2=[19] * 2, n3=[19] * 2)
    plan = fleet.post("/rebalance", 200, dry_run=True, min_gain=15)
    started = fleet.post("/rebalance", 202, min_gain=15)
    assert plan["expected_seconds"] == 21  # two moves in a row, each 5 s and 512 MiB at 100 MiB/s
    assert started["moves"] == plan["moves"]
    assert started["id"] in fleet.post("/rebalance", 409)["detail"]

    assert fleet.finish(started["id"])["state"] == "done"

    assert Counter(one.node for one in instances.listing(fleet.db, None, 99)) == {"n1": 3, "n2": 3, "n3": 3}
    again = fleet.post("/rebalance", 200, dry_run=True)
    assert (again["moves"], again["left_out"]) == ([], {"resting": 2})
    assert again["imbalance_before"] == plan["imbalance_after"] < plan["imbalance_before"]
    fleet.configure(rebalance_rest_seconds=0)
    assert rebalance.preview(fleet.context, by=FLEET).details["left_out"] == {}


def test_a_run_without_a_minimum_gain_evens_out_the_resource_that_is_not_the_fuller_one(fleet: Cluster) -> None:
    fleet.post("/nodes/n3/cordon", 200)
    fleet.fill(n1=[8] * 2)
    for _ in range(2):
        fleet.pin(running(fleet, "n2", memory_mb=16_000), None)
    assert not fleet.post("/rebalance", 200, dry_run=True, min_gain=1)["moves"]

    task = fleet.finish(fleet.post("/rebalance", 202, min_gain=0)["id"])

    assert (states(task), task["reached"]["cpu_spread"], task["reached"]["memory_spread"]) == (["done"] * 2, 0, 0)


@pytest.mark.parametrize("is_planned_without_reserve", [False, True])
def test_a_run_leaves_a_node_for_the_restart_of_a_large_guest(fleet: Cluster, is_planned_without_reserve: bool) -> None:
    for _ in range(3):
        running(fleet, "n1", cpus=32)
    fleet.fill(n2=[20] * 4)  # evened out, n2 and n3 could restart only one guest of n1 each
    if not is_planned_without_reserve:
        keep_reserve(fleet)
    started = fleet.post("/rebalance", 202)
    keep_reserve(fleet)

    task = fleet.finish(started["id"])

    losses = loss_report.report(fleet.context, "node", 3)["items"]
    assert all(restart["to"] for loss in losses for restart in loss["instances"])
    assert states(task) == (["done", "skipped"] if is_planned_without_reserve else ["done"])


def test_making_room_does_not_close_the_only_node_that_could_restart_a_guest(fleet: Cluster) -> None:
    running(fleet, "n1", affinity={"require_without_tag": ["role=web"]})
    fleet.fill({"role": "web"}, n2=[20] * 4)
    request = InstanceRequest.model_validate({**LARGE, "placement": {"node": "n2"}})
    assert [move.destination for move in make_room.preview(fleet.context, "system", request).moves] == ["n3"]
    keep_reserve(fleet)

    task = make_room.preview(fleet.context, "system", request)

    assert not task.moves
    assert "failure reserve" in task.reason


def keep_reserve(fleet: Cluster) -> None:
    cluster_config.store(fleet.db, "SURVIVE", "node", by=FLEET)
    fleet.context.configuration.forget()


def states(task: dict[str, Any]) -> list[str]:
    return [move["state"] for move in task["moves"]]


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ("filled", "the move no longer has a gain of 20 %"),
        ("cordoned", "node n3 is not schedulable"),
        ("deleted", "the instance was deleted"),
        ("migrated", "the instance is no longer on node n1"),
        ("pinned", "the instance must stay now: pinned"),
        ("avoided", "the move would now break a constraint of another instance"),
        ("needed", "the move would now break a constraint of another instance"),
    ],
)
def test_a_move_that_a_change_has_outdated_is_skipped(fleet: Cluster, change: str, why: str) -> None:
    fleet.fill({"role": "web"}, n1=[20])
    fleet.fill({"role": "db"}, n1=[20])
    fleet.fill({"role": "web"}, n1=[20])
    task = fleet.step(fleet.post("/rebalance", 202)["id"])
    first, second = task["moves"]
    uuid = second["instance"]
    tags = dict(fleet.instance(uuid).tags)
    if change == "filled":
        for _ in range(2):
            fleet.accept(cpus=20, placement={"node": "n3"})
    elif change == "cordoned":
        fleet.post("/nodes/n3/cordon", 200)
    elif change == "deleted":
        fleet.api.delete(f"/instances/{uuid}")
    elif change == "migrated":
        carry_on(fleet, fleet.post(f"/instances/{uuid}/migrate", 202, node="n3")["operation_id"])
    elif change == "pinned":
        fleet.pin(uuid, "n1")
    else:
        rule = {"resource": "virtual_machine", "operator": "has" if change == "needed" else "has_not", "tags": tags}
        if change == "needed":  # the instance that stays must not satisfy the rule
            stays = next(other for other in instances.listing(fleet.db, None, 9, node="n1") if other.uuid != uuid)
            if stays.tags == tags:
                fleet.api.delete(f"/instances/{stays.uuid}")
        fleet.accept(placement={"node": "n1" if change == "needed" else "n3"}, placement_rules=[rule])

    task = fleet.finish(task["id"])

    assert (first["to"], second["to"]) == ("n2", "n3")
    assert (task["state"], task["reason"], states(task)[:2]) == ("done", None, ["done", "skipped"])
    assert task["moves"][1]["why"] == why
    assert (task["progress"]["skipped"], task["progress"]["failed"]) == (1, 0)


def test_a_run_plans_again_within_its_limit_and_moves_no_instance_twice(fleet: Cluster) -> None:
    fleet.configure(rebalance_rest_seconds=0)
    fleet.fill(n1=[20] * 2)
    task = fleet.step(fleet.post("/rebalance", 202, max_moves=2)["id"])
    fleet.fill(n2=[10] * 7)

    task = fleet.finish(task["id"])

    first, second = task["moves"]
    assert (task["state"], task["plans"], states(task), second["plan"]) == ("done", 2, ["done", "done"], 2)
    assert (first["to"], second["from"]) == ("n2", "n2")
    assert first["instance"] != second["instance"]  # although it is the largest one there
    again = fleet.post("/rebalance", 200, dry_run=True)
    assert again["moves"]
    assert task["reached"] == {name: again[f"{name}_before"] for name in ("imbalance", "cpu_spread", "memory_spread")}


@pytest.mark.parametrize("limit", ["plans", "deadline"])
def test_a_run_that_always_finds_more_still_ends_as_done(fleet: Cluster, limit: str) -> None:
    fleet.fill(n1=[20] * 2)
    task = fleet.post("/rebalance", 202)
    for _ in range(rebalance.PLANS_MAX):
        fleet.api.delete(f"/instances/{task['moves'][-1]['instance']}")
        for operation in fleet.api.get("/operations?state=pending").json()["items"]:
            fleet.carry_out(operation["uuid"])
        fleet.fill(n1=[20])
        assert states(fleet.step(task["id"]))[-1] == "skipped"
        task = fleet.step(task["id"])
        if limit == "deadline":
            execute(fleet.db, "UPDATE tasks SET deadline_at = 1")
            task = fleet.step(task["id"])
            break
    assert (task["state"], task["plans"]) == ("done", 2 if limit == "deadline" else rebalance.PLANS_MAX)


def test_a_delete_during_the_migration_does_not_fail_the_run(fleet: Cluster) -> None:
    fleet.fill(n1=[20] * 4)
    task = fleet.post("/rebalance", 202)
    runner.advance(fleet.context, fleet.lease, task["id"])
    fleet.api.delete(f"/instances/{task['moves'][0]['instance']}")
    task = fleet.finish(task["id"])
    assert (task["state"], states(task)[0], task["progress"]["failed"]) == ("done", "skipped", 0)


def test_a_failed_migration_fails_the_run_after_its_other_moves(fleet: Cluster) -> None:
    fleet.fill(n1=[20] * 3)
    task = fleet.post("/rebalance", 202, max_moves=2)
    runner.advance(fleet.context, fleet.lease, task["id"])
    execute(fleet.db, "UPDATE task_moves SET retry_at = 0")
    task = fleet.finish(task["id"])
    assert (task["state"], states(task)) == ("failed", ["failed", "done"])


def test_an_instance_does_not_leave_while_the_other_one_that_is_needed_migrates(fleet: Cluster) -> None:
    fleet.fill({"role": "db"}, n1=[20] * 2)
    task = fleet.post("/rebalance", 202)
    (move,) = task["moves"]
    fleet.accept(placement={"node": "n1"}, affinity={"require_with_tag": ["role"]})
    (other,) = {found.uuid for found in instances.listing(fleet.db, None, 9, state="running")} - {move["instance"]}
    fleet.post(f"/instances/{other}/migrate", 202, node="n3")
    fleet.fill(n1=[20])  # so that the move keeps its gain

    assert fleet.step(task["id"])["moves"][0]["why"] == "the move would now break a constraint of another instance"


@pytest.mark.parametrize("is_repaired_meanwhile", [False, True])
def test_a_run_repairs_a_rule_that_a_create_has_broken(fleet: Cluster, *, is_repaired_meanwhile: bool) -> None:
    owner = running(fleet, "n1", **apart("db"))
    intruder = running(fleet, "n1", tags={"role": "db"})
    fleet.pin(intruder, None)
    task = fleet.post("/rebalance", 202)
    if is_repaired_meanwhile:
        carry_on(fleet, fleet.post(f"/instances/{owner}/migrate", 202, node="n3")["operation_id"])

    task = fleet.finish(task["id"])

    (move,) = task["moves"]
    assert (task["state"], task["broken_before"], task["broken_after"]) == ("done", 1, 0)
    assert (move["instance"], move["repairs"]) == (intruder, owner)
    assert move["state"] == ("skipped" if is_repaired_meanwhile else "done")
    assert fleet.post("/rebalance", 200, dry_run=True)["broken_before"] == 0


def test_a_run_repairs_a_rule_that_was_forced_on_a_guest_while_its_neighbour_left(fleet: Cluster) -> None:
    fleet.fill({"role": "db"}, n1=[30])
    fleet.fill(n1=[10])
    fleet.accept(cpus=30, placement={"node": "n1"})
    task = fleet.post("/rebalance", 202, min_gain=50)
    runner.advance(fleet.context, fleet.lease, task["id"])
    follower = running(fleet, "n1")
    fleet.pin(follower, None)
    needs_db = {"affinity": {"require_with_tag": ["role"]}}
    assert fleet.api.patch(f"/instances/{follower}", json=needs_db).status_code == 409
    assert fleet.api.patch(f"/instances/{follower}", json={**needs_db, "force": True}).status_code == 200

    task = fleet.finish(task["id"])

    assert (task["state"], fleet.api.get("/rules/check").json()["items"]) == ("done", [])
    assert [move["instance"] for move in task["moves"] if move.get("repairs")] == [follower]


def test_a_run_whose_limit_is_its_first_plan_finishes_within_that_plan(fleet: Cluster) -> None:
    fleet.fill(n1=[20] * 3)
    planned = rebalance.preview(fleet.context, by=FLEET)
    old_details = {name: planned.details[name] for name in ("imbalance_before", "imbalance_after", "min_gain")}
    started = steps.start(
        fleet.context, replace(planned, details=old_details, params={"max_moves": len(planned.moves)})
    )
    fleet.api.delete(f"/instances/{planned.moves[0].instance_uuid}")
    fleet.fill(n1=[5] * 6)

    task = fleet.finish(started.id)

    assert (task["state"], states(task)) == ("done", ["skipped", "done", "done"])


def test_planning_delays_no_other_task(fleet: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    planning = threading.Event()
    stop = threading.Event()

    def plan_slowly(*_arguments: Any) -> None:
        planning.set()
        stop.wait()

    monkeypatch.setitem(runner.STEPS, TaskKind.REBALANCE, plan_slowly)
    fleet.post("/rebalance", 202)
    threads = runner.start(fleet.context, lambda: fleet.lease, stop)
    try:
        wait_until(planning.is_set, seconds=60, what="the rebalance's step")
        drain = fleet.post("/nodes/n1/drain", 202)
        wait_until(lambda: steps.get(fleet.context, drain["id"]).state == "done", seconds=60, what="the drain")
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@pytest.mark.parametrize(("within", "together"), [(None, 2), ("rack", 1)])
def test_a_move_waits_for_earlier_ones_if_a_rack_rule_may_rely_on_them(
    tmp_path: Path, mariadb_ledger_url: str, redis_url: str, within: str | None, together: int
) -> None:
    """The guard checks only the rules of the instance that moves."""
    with closing(Cluster(tmp_path, mariadb_ledger_url, redis_url, node_count=5)) as fleet, fleet.api:
        node_registry.update(fleet.db, "n5", {"labels": {"rack": "r1"}}, by=FLEET)
        fleet.accept(placement={"node": "n5"}, **apart("db", within=within))
        fleet.fill({"role": "db"}, n1=[20] * 2, n2=[20] * 2)
        task = fleet.step(fleet.post("/rebalance", 202)["id"])
        assert (task["progress"]["moving"], fleet.finish(task["id"])["progress"]["done"]) == (together, 2)


def test_a_refused_move_waits_for_a_new_sample(fleet: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planned_moves, "RETRY_SECONDS", 0)
    fleet.fill(n1=[20] * 2)
    task = fleet.post("/rebalance", 202)
    fleet.publish(cpu_total_instance_vcpus=90)
    assert [move["state"] for move in fleet.step(task["id"])["moves"]] == ["waiting"]
    fleet.publish()
    assert fleet.finish(task["id"])["state"] == "done"


def test_a_run_ends_if_no_worker_takes_a_move(fleet: Cluster) -> None:
    fleet.fill(n1=[20] * 2)
    task = fleet.post("/rebalance", 202)
    runner.advance(fleet.context, fleet.lease, task["id"])
    execute(fleet.db, "UPDATE task_moves SET retry_at = 0")
    reason = fleet.finish(task["id"])["reason"]
    assert re.fullmatch(r"instance i[-\d]* did not move: the worker of n2 does not respond", reason)


def test_the_command_previews_applies_and_then_finds_nothing(
    fleet: Cluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def call(_client: Client, method: str, path: str, body: Any = None, **_options: Any) -> Response:
        if path.startswith("/tasks/"):
            fleet.step(path.removeprefix("/tasks/"))
        response = fleet.api.request(method, path, json=body)
        return Response(response.status_code, response.json(), 0)

    def output(*options: str, code: int = 0) -> str:
        assert run(["rebalance", *options]) == code
        return capsys.readouterr().out

    monkeypatch.setattr(Client, "send", call)
    monkeypatch.setenv("FLEET_KEY", "unused")
    monkeypatch.setattr("fleet.client.waiting.POLL_SECONDS", 0)
    fleet.fill(n1=[20] * 3)
    for wrong in (["--wait"], ["--apply", "--dry-run"], ["--min-gain", "nan"], ["--max-moves", "0"]):
        output(*wrong, code=2)

    assert "imbalance: 29.5 % before, 0.0 % after all moves\nadd --apply" in output()
    (move,) = json.loads(output("--max-moves", "1", "--json"))["moves"]
    assert (move["from"], move["to"], tasks.listing(fleet.db, 9)) == ("n1", "n2", [])
    assert "a gain of at least 90 %" in output("--min-gain", "90%")
    applied = output("--apply", "--wait")
    assert "rebalance: done, 2 of 2 moves done" in applied
    assert "spread of vCPU use: 29.5 % before, 0.0 % now" in applied
    assert "imbalance: 0.0 %\ninstances that must stay: 2 resting" in output("--apply", "--wait")


def test_the_timer_keeps_its_interval_across_restarts(fleet: Cluster) -> None:
    fleet.fill(n1=[20] * 2)
    rebalance.Timer(fleet.context).run_if_due()
    assert not tasks.listing(fleet.db, 9)
    fleet.configure(rebalance_interval_seconds=3600)
    for _ in range(2):
        rebalance.Timer(fleet.context).run_if_due()
        (task,) = tasks.listing(fleet.db, 9)
        assert fleet.post(f"/tasks/{task.id}/cancel", 200)["by"] == "timer"


@pytest.fixture
def fragmented(fleet: Cluster) -> Cluster:
    fleet.fill(n1=[32, 32, 8], n2=[32, 32, 16], n3=[32, 32, 16])
    return fleet


def test_make_room_shows_the_moves_and_carries_them_out(fragmented: Cluster) -> None:
    refusal = fragmented.post("/instances", 507, **LARGE)
    (small,) = (one.name for one in instances.listing(fragmented.db, None, 99) if one.cpus == 8)
    move = f"  system/{small} from n1 to n2: frees 8 vCPUs and 512 MiB on n1 for the request"
    assert remedy_lines(refusal)[-1] == move
    assert fragmented.post("/placements/explain", 200, **LARGE)["make_room"] == refusal["make_room"]
    body, key = {**LARGE, "make_room": True}, {"Idempotency-Key": "once"}
    created, repeated = (fragmented.api.post("/instances", json=body, headers=key).json() for _ in range(2))
    assert created == repeated
    assert fragmented.post("/instances", 409, **body | {"name": "second"})["code"] == "conflict"

    assert fragmented.finish(created["task_id"])["reason"] == "instance large was placed on node n1"

    (create,) = fragmented.api.get(f"/operations?instance={created['uuid']}").json()["items"]
    fragmented.carry_out(create["uuid"])
    assert_made_once(fragmented, created["uuid"])
    assert "make_room" not in fragmented.instance(created["uuid"]).request  # older daemons reject unknown fields
    assert "no moves" in fragmented.post("/instances", 507, **body | {"name": "second"})["detail"]
    assert len(instances.listing(fragmented.db, None, 9, name="large")) == 1


def test_a_backtest_has_the_create_that_made_room(fragmented: Cluster) -> None:
    created = fragmented.post("/instances", 202, **LARGE | {"name": "late"}, make_room=True)
    fragmented.finish(created["task_id"])
    now_us = fragmented.instance(created["uuid"]).updated_at_us + 1_000_000

    past = window.read(fragmented.db, BacktestRequest(history_seconds=3600), ["n1", "n2"], now_us)

    assert [request.refusal for request in past.history.requests if request.name == "late"] == [""]


def test_the_room_is_held_until_the_task_ends(fragmented: Cluster) -> None:
    small = {"cpus": 1, "memory_mb": 64, "placement": {"node": "n1"}}
    older = fragmented.post("/instances", 202, **LARGE | {"name": "older"}, wait_for_capacity_seconds=600)
    created = fragmented.post("/instances", 202, **LARGE, make_room=True)
    fragmented.context.views.refresh()

    refusal = fragmented.post("/instances", 507, **small)
    assert (refusal["stage"], refusal["transient"]) == ("held_room", True)
    assert "figures" in fragmented.api.get(f"/decisions/{refusal['decision_id']}").json()["record"]  # it replays
    resident = next(one for one in instances.listing(fragmented.db, None, 99) if one.node == "n1")
    assert fragmented.post(f"/instances/{resident.uuid}/fork", 507)["stage"] == "held_room"
    assert fragmented.finish(created["task_id"])["state"] == "done"

    assert [fragmented.instance(answer["uuid"]).node for answer in (older, created)] == [None, "n1"]
    assert not any(node.held_for for node in fragmented.context.views.peek().frame.nodes.attributes)


def test_make_room_says_when_its_search_ends_early(fragmented: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    room = fragmented.post("/placements/explain", 200, **LARGE)["make_room"]
    assert room["minimal"]
    assert "fewer may be enough" in remedy_lines({"make_room": room | {"minimal": False}})[0]
    monkeypatch.setattr("fleet.placement.moves.make_room.STEPS_MAX", 1)
    assert "some may exist" in fragmented.post("/instances", 507, **LARGE, make_room=True)["detail"]


def test_make_room_reads_no_instances_for_a_request_that_fits(fleet: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(planned_moves, "PlacedInstances")
    assert not make_room.preview(fleet.context, "system", InstanceRequest(**LARGE)).moves


def test_only_explain_suggests_moves_in_a_large_fleet(fragmented: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(make_room, "QUICK_INSTANCES_MAX", 8)
    assert "make_room" not in fragmented.post("/instances", 507, **LARGE)
    assert "make_room" in fragmented.post("/placements/explain", 200, **LARGE)


def test_a_copy_that_makes_room_renews_the_wait_of_the_instance(fragmented: Cluster) -> None:
    created = fragmented.post("/instances", 202, **LARGE, make_room=True)
    runner.advance(fragmented.context, fragmented.lease, created["task_id"])
    move = fragmented.api.get(f"/tasks/{created['task_id']}").json()["moves"][0]
    execute(fragmented.db, "UPDATE tasks SET deadline_at = deadline_at - 6000000000")
    execute(fragmented.db, "UPDATE instances SET wait_deadline_at = wait_deadline_at - 6000000000")
    before = fragmented.instance(created["uuid"]).wait_deadline_at_us

    deadlines.renew(fragmented.db, fragmented.operation(move["operation_id"]))

    assert fragmented.instance(created["uuid"]).wait_deadline_at_us >= before + 2400 * 10**6


def test_the_task_and_its_instance_end_together(fragmented: Cluster) -> None:
    created = fragmented.post("/instances", 202, **LARGE, make_room=True)
    fragmented.post(f"/tasks/{created['task_id']}/cancel", 200)
    fragmented.step(created["task_id"])
    assert "cancelled" in fragmented.instance(created["uuid"]).error

    created = fragmented.post("/instances", 202, **LARGE | {"name": "second"}, make_room=True)
    fragmented.api.delete(f"/instances/{created['uuid']}")
    assert fragmented.step(created["task_id"])["state"] == "cancelled"


@pytest.mark.parametrize("waits", [{}, {"wait_for_capacity_seconds": 600}])
def test_make_room_spawns_no_node(fragmented: Cluster, waits: dict[str, int]) -> None:
    created = fragmented.post("/instances", 202, **LARGE, **waits, make_room=True)
    WaitQueue(fragmented.context).advance()
    assert not spawns.listing(fragmented.db)

    fragmented.post(f"/tasks/{created['task_id']}/cancel", 200)
    WaitQueue(fragmented.context).advance()
    assert bool(spawns.listing(fragmented.db)) == bool(waits)  # now it waits like any other instance


def test_a_drain_without_room_spawns_no_node(fleet: Cluster) -> None:
    fleet.fill(n1=[32])
    task = fleet.post("/nodes/n1/drain", 202)
    fleet.fill(n2=[24] * 3, n3=[24] * 3)

    assert [move["state"] for move in fleet.step(task["id"])["moves"]] == ["waiting"]
    assert not spawns.listing(fleet.db)
    fleet.post("/instances", 507, **LARGE)
    assert spawns.listing(fleet.db)


def test_a_tenant_previews_a_migration_without_seeing_other_nodes(fleet: Cluster) -> None:
    fleet.post("/auth/namespaces", 201, name="shop")
    foreign, own = fleet.accept(), fleet.post("/instances", 201, **LARGE, namespace="shop")
    fleet.carry_out(own["operation_id"])
    fleet.caller = replace(ADMIN, namespace="shop")
    path, others = f"/instances/{own['uuid']}/migrate", sorted({"n1", "n2", "n3"} - {own["node"]})

    preview = fleet.post(path, 200, dry_run=True)
    fleet.post(path, 403, dry_run=True, node=others[0])
    fleet.post(f"/instances/{foreign.uuid}/migrate", 404, dry_run=True)
    fleet.publish(*others, memory_available=0)
    fleet.context.views.refresh()
    refusal = fleet.post(path, 507, dry_run=True)

    assert (preview["to"], len(fleet.charges(own["uuid"]))) == (None, 1)
    assert not [name for name in others if name in json.dumps(refusal)], refusal


def test_a_tenant_can_neither_see_nor_cause_moves(fragmented: Cluster) -> None:
    fragmented.post("/auth/namespaces", 201, name="shop")
    fragmented.caller = replace(ADMIN, namespace="shop")
    assert "make_room" not in fragmented.post("/instances", 507, **LARGE)
    assert "make_room" not in fragmented.post("/placements/explain", 200, **LARGE)
    fragmented.post("/instances", 403, **LARGE, make_room=True)
    fragmented.post("/rebalance", 403, dry_run=True)
