"""Relief, from the samples to the migrations. `tests/unit/placement/moves/test_relief.py` has the plans."""

from dataclasses import replace

import pytest

from fleet.cli.app import run
from fleet.client import Client, Response
from fleet.ledger.nodes import samples
from fleet.ledger.records import events, instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.ledger.records.task_state import rebalancing, tasks
from fleet.measure.simulated_load import share_cpus
from fleet.model.access.actor import FLEET
from fleet.model.nodes.sample import SampleIn
from fleet.model.tasks.task import Move, MoveState, Task, TaskKind
from fleet.services.access.authentication import Caller
from fleet.services.tasks import planned_moves, relief, steps
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.planned_cluster import Cluster
from tests.support.rigs.rig import METRICS

pytestmark = pytest.mark.system


@pytest.fixture
def fleet(tmp_path, mariadb_ledger_url, redis_url):
    made = Cluster(tmp_path, mariadb_ledger_url, redis_url)
    cluster_config.store(made.db, "RELIEVE_PRESSURE", "true", by=FLEET)
    made.context.configuration.forget()
    made.fill(n1=[16] * 3)
    with made.api:
        yield made
    made.close()


def measure(fleet, minutes, demand=16, threads=32):
    """Let minutes pass in which each guest of 16 vCPUs wants `demand` threads. Other guests are idle."""
    guests = instances.listing(fleet.db, None, 99)
    for _ in range(minutes):
        execute(fleet.db, "UPDATE scheduler_node_capacity SET sample_at = sample_at - 60000000")
        execute(fleet.db, "UPDATE operations SET created_at = created_at - 60000000")
        for node in ("n1", "n2", "n3"):
            demands = {guest.uuid: demand if guest.cpus == 16 else 0 for guest in guests if guest.node == node}
            load, of_guests = share_cpus(threads, demands)
            sample = SampleIn(node, {**METRICS, **load.as_metrics()}, healthy=True)
            samples.publish(fleet.db, [sample], fleet.context.configuration(), guest_loads={node: of_guests})


def states(task):
    return [move["state"] for move in task["moves"]]


def tick(fleet):
    relief.Timer(fleet.context).run_if_due()
    return tasks.running(fleet.db, TaskKind.REBALANCE)


@pytest.mark.parametrize(("demand", "second"), [(18, "done"), (8, "skipped")])
def test_the_second_guest_of_a_node_waits_for_new_figures(fleet, demand, second):
    measure(fleet, 6)
    task_id = fleet.post("/rebalance", 202, relieve=True)["id"]
    fleet.step(task_id)
    fleet.step(task_id)
    assert states(fleet.step(task_id)) == ["done", "planned"]

    measure(fleet, 2, demand)
    execute(fleet.db, "UPDATE task_moves SET retry_at = 0")

    assert states(fleet.finish(task_id)) == ["done", second]


def test_the_expected_duration_includes_the_wait_between_two_guests_of_a_node(fleet):
    measure(fleet, 6)
    one, two = (relief.preview(fleet.context, max_moves=count, by=FLEET).expected_seconds for count in (1, 2))
    assert two == pytest.approx(2 * one + 75, abs=1)


def test_the_timer_moves_one_guest_which_rests_longer_after_a_second_move(fleet, monkeypatch):
    measure(fleet, 2)
    with monkeypatch.context() as patch:
        patch.delattr(planned_moves, "PlacedInstances")  # a calm fleet is not read
        assert tick(fleet) is None
    measure(fleet, 4)
    task = tick(fleet)
    assert states(fleet.finish(task.id)) == ["done"]
    assert tick(fleet) is None
    assert rebalancing.seconds_since_last_run(fleet.db) is None

    def left_out_two_hours_later():
        execute(fleet.db, "UPDATE tasks SET finished_at = finished_at - 7200000000")
        return relief.preview(fleet.context, max_moves=1, by=FLEET).details["left_out"]

    assert left_out_two_hours_later() == {}
    fleet.finish(steps.start(fleet.context, tasks.get(fleet.db, task.id)).id)
    assert left_out_two_hours_later() == {"resting": 1}


def store_task(fleet, kind, node, *moves, **details):
    task = Task(kind=kind, node=node, moves=moves, details=details, id=fleet.context.new_uuid(), by=FLEET)
    fleet.db.unit(lambda conn: tasks.insert(conn, task, 60))


def test_the_moves_of_a_wave_pause_the_timer_and_its_run(fleet):
    measure(fleet, 6)
    task = tick(fleet)
    store_task(fleet, TaskKind.DRAIN, "n3", *task.moves, staying=[])
    assert states(fleet.finish(task.id)) == ["skipped"]
    assert tick(fleet) is None


def test_tasks_that_only_wait_block_no_relief(fleet):
    measure(fleet, 6)
    uuid = fleet.context.new_uuid()
    waiting = Move(position=0, instance_uuid=uuid, name="db", namespace="system", source="n3", state=MoveState.WAITING)
    store_task(fleet, TaskKind.MAINTENANCE, "")
    store_task(fleet, TaskKind.DRAIN, "n3", waiting, staying=[])
    store_task(fleet, TaskKind.EVACUATE, "n3", waiting)
    assert states(fleet.finish(tick(fleet).id)) == ["done"]


def postponed_move(fleet, source, destination):
    guest = {"instance_uuid": fleet.context.new_uuid(), "name": "db", "namespace": "system"}
    return Move(position=0, source=source, destination=destination, retry_at=1, **guest)


@pytest.mark.parametrize("details", [{}, {"put_back": True}, {"relieve": True}])
def test_a_node_is_relieved_beside_a_waiting_rebalance(fleet, details):
    measure(fleet, 6)
    store_task(fleet, TaskKind.REBALANCE, "", postponed_move(fleet, "n3", "n2"), **details)

    assert tick(fleet).details == details

    run = tasks.running(fleet.db, TaskKind.REBALANCE, "n1")
    assert states(fleet.finish(run.id)) == ["done"]


@pytest.mark.parametrize(("kind", "details"), [(TaskKind.REBALANCE, {"relieve": True}), (TaskKind.MAKE_ROOM, {})])
def test_a_node_is_left_to_the_waiting_task_that_frees_it(fleet, kind, details):
    measure(fleet, 6)
    store_task(fleet, kind, "", postponed_move(fleet, "n1", "n2"), **details)
    tick(fleet)
    assert len(tasks.all_running(fleet.db)) == 1


def test_a_relief_avoids_the_destination_of_a_task_that_waits_to_make_room(fleet):
    measure(fleet, 6)
    best = relief.preview(fleet.context, max_moves=1, by=FLEET).moves[0].destination
    store_task(fleet, TaskKind.MAKE_ROOM, "", postponed_move(fleet, "n4", best))
    assert {best, tick(fleet).moves[0].destination} == {"n2", "n3"}


def test_one_busy_guest_is_no_pressure_even_if_it_wants_more_than_its_node_has(fleet):
    fleet.fill(n2=[16, 1])
    measure(fleet, 6, threads=8)
    assert [fleet.api.get(f"/nodes/{node}").json()["pressed_for"] for node in ("n1", "n2")] == [["cpu"], []]


def test_a_missing_node_is_not_shown_as_pressed(fleet):
    measure(fleet, 6)
    execute(fleet.db, "UPDATE nodes SET state = 'missing'")
    node = fleet.api.get("/nodes/n1").json()
    assert (node["state"], node["pressed_for"]) == ("missing", [])


def delete_the_guest(fleet, move):
    assert fleet.api.delete(f"/instances/{move.instance_uuid}").status_code == 202


def press_the_destination(fleet, move):
    fleet.fill(**{move.destination: [16] * 3})
    measure(fleet, 6)


def outdate_the_samples(fleet, _move):
    execute(fleet.db, "UPDATE node_metrics SET sample_at = sample_at - 1000000000")


def outdate_the_figures_of_guests(fleet, _move):
    execute(fleet.db, "UPDATE node_metrics SET guest_loads_at = guest_loads_at - 1000000000")


def drain_the_source(fleet, move):
    fleet.post(f"/nodes/{move.source}/drain", 202)


def drain_the_destination(fleet, move):
    fleet.post(f"/nodes/{move.destination}/drain", 202)


def calm_down(fleet, _move):
    measure(fleet, 1, demand=1)


@pytest.mark.parametrize(
    "change",
    [
        delete_the_guest,
        press_the_destination,
        outdate_the_samples,
        outdate_the_figures_of_guests,
        drain_the_source,
        drain_the_destination,
        calm_down,
    ],
)
def test_a_move_is_skipped_after_a_change_since_its_plan(fleet, change):
    measure(fleet, 6)
    task = tick(fleet)
    change(fleet, task.moves[0])
    ended = fleet.finish(task.id)
    assert (ended["state"], states(ended)) == ("done", ["skipped"])


def test_a_new_leader_continues_the_run_and_waits_for_figures_before_the_next(fleet):
    measure(fleet, 6)
    task = tick(fleet)
    fleet.post("/rebalance", 409)
    assert states(fleet.step(task.id)) == ["moving"]
    execute(fleet.db, "UPDATE leases SET expires_at = 0")
    fleet.lease = leases.acquire(fleet.db, "reconciler", "next", 600)
    assert states(fleet.finish(task.id)) == ["done"]
    assert tick(fleet) is None


def test_a_tenant_learns_no_other_node_from_pressure(fleet):
    measure(fleet, 6)
    fleet.post("/nodes/n3/cordon", 200)
    task = tick(fleet)
    fleet.finish(task.id)
    namespaces.ensure(fleet.db, "shop")
    fleet.caller = Caller(namespace="shop", key="test")
    body = {"cpus": 1, "memory_mb": 64, "affinity": {"prefer_without_tag": ["web"]}}
    guest = fleet.post("/instances", 201, **body)
    assert guest["node"] == "n2"

    own = f"/instances/{guest['uuid']}"
    decision = f"/decisions/{fleet.instance(guest['uuid']).decision_id}"
    for path in (f"{own}/events", f"{own}/why", decision, f"{decision}/events", "/top"):
        response = fleet.api.get(path)
        assert response.status_code == 200, path
        assert "n1" not in response.text, path
    assert "n1" not in fleet.api.post("/explain", json=body).text
    assert fleet.api.get(f"/tasks/{task.id}").status_code == 403
    fleet.post("/rebalance", 403, relieve=True, dry_run=True)


def test_the_cause_is_recorded_once_for_each_period_of_pressure(fleet):
    for guest in instances.listing(fleet.db, None, 9):
        fleet.pin(guest.uuid, "n1")
    for period in (1, 2):
        measure(fleet, 6)
        assert (tick(fleet), tick(fleet)) == (None, None)
        found = [event for event in events.listing(fleet.db, "node", "n1") if event.message == relief.NOT_RELIEVED]
        assert len(found) == period
        assert "(3 pinned)" in found[0].payload["detail"]
        measure(fleet, 3, demand=0)


def test_a_move_strands_no_instance(fleet):
    fleet.fill(n1=[12] * 3, n2=[32], n3=[4] * 15)  # the large guest could restart only on n3
    fleet.post("/nodes/n2/cordon", 200)
    measure(fleet, 6)
    assert relief.preview(fleet.context, max_moves=1, by=FLEET).moves
    cluster_config.store(fleet.db, "SURVIVE", "node", by=FLEET)
    fleet.context.configuration.forget()
    assert [
        entry["reason"] for entry in relief.preview(fleet.context, max_moves=1, by=FLEET).details["unrelieved"]
    ] == ["reserve"]
    fleet.post("/nodes/n2/uncordon", 200)
    assert states(fleet.finish(tick(fleet).id)) == ["done"]


def test_a_reconciler_that_knows_no_relief_moves_nothing(fleet):
    measure(fleet, 6)
    plan = relief.preview(fleet.context, max_moves=9, by=FLEET)
    task = steps.start(fleet.context, replace(plan, details={**plan.details, "relieve": False}))
    assert states(fleet.finish(task.id)) == ["skipped"] * 2


def test_the_command_shows_figures_and_causes(fleet, monkeypatch, capsys):
    def call(_client, method, path, body=None, **_options):
        response = fleet.api.request(method, path, json=body)
        return Response(response.status_code, response.json(), 0)

    def output(*options, code=0):
        assert run(["rebalance", "--relieve", *options]) == code
        return capsys.readouterr().out

    monkeypatch.setattr(Client, "send", call)
    monkeypatch.setenv("FLEET_KEY", "unused")
    output("--min-gain", "5", code=2)
    assert "no node is under pressure" in output()
    measure(fleet, 6)
    fleet.post("/nodes/n3/cordon", 200)
    shown = output()
    assert "gets 10.7 of the 16.0 threads that it wants; n1 falls from 150 % to 100 % of its CPU, n2 rises" in shown
    assert "node n1 is not relieved: each node with room would come close to pressure" in shown
