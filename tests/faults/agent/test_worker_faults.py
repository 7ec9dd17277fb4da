"""If a worker dies, freezes or is duplicated at any step, the work finishes with one domain and one charge."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.nodes import node_names, node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import events, operations
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import InstanceState, OperationState
from fleet.model.nodes.node import Scheduling
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine import held_operation
from tests.servers import wait_until
from tests.support.rigs.rig import SHORT_LEASE, WAIT_SECONDS_MAX, Rig, assert_made_once
from tests.support.services.operation_requests import cancel_operation, retry_operation

FAILS_ONCE = {"script": [{"call": "create", "nth": 1, "fault": "unreachable"}]}
ANSWER_LOST_ONCE = {"script": [{"call": "create", "nth": 1, "fault": "timed_out", "effect": "done"}]}
NEVER_ANSWERS = {"failures": {"create": {"probability": 1, "fault": "timed_out", "effect": "none"}}}
ANSWER_ALWAYS_LOST = {"failures": {"create": {"probability": 1, "fault": "timed_out", "effect": "done"}}}
SILENT = NEVER_ANSWERS | {
    "failures": {
        "create": {"probability": 1, "fault": "timed_out", "effect": "none"},
        "domains": {"probability": 1, "fault": "unreachable"},
    }
}
REFUSES = {"failures": {"create": {"probability": 1, "fault": "refused"}}}


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the retry pauses in this process. Daemons keep the defaults."""
    monkeypatch.setattr(held_operation, "RETRY_SECONDS_FIRST", 0.02)


@pytest.fixture
def rig_of(tmp_path: Path, reset_ledger_url: str, redis_url: str) -> Iterator[list[Rig]]:
    """Holds a rig that the test builds with its own faults."""
    made: list[Rig] = []
    yield made
    for rig in made:
        rig.close()


def with_faults(rig_of: list[Rig], tmp_path: Path, urls: tuple[str, str], faults: object, node_count: int = 2) -> Rig:
    assert isinstance(faults, dict)
    rig_of.append(Rig(tmp_path, *urls, node_count=node_count, faults=faults))
    return rig_of[0]


def assert_gone(rig: Rig, uuid: str) -> None:
    assert rig.instance(uuid).state is InstanceState.DELETED
    assert (rig.homes(uuid), rig.charges(uuid), rig.differences()) == ([], [], [])


@pytest.mark.system
def test_redirected_create_survives_worker_kill_before_wake_up(rig: Rig) -> None:
    created = rig.create()
    samples.set_scheduling(rig.db, created.node, Scheduling.CORDONED, by=FLEET)
    rig.wait_for_kill(rig.start_worker(faults="worker_after_redirect:kill"), "worker_after_redirect")
    rig.sweep()
    rig.start_worker()

    rig.wait_for_state(created.uuid, InstanceState.RUNNING)
    assert rig.instance(created.uuid).node != created.node
    assert_made_once(rig, created.uuid)


@pytest.mark.system
def test_worker_that_was_frozen_beyond_its_lease_can_write_nothing(rig: Rig) -> None:
    created = rig.create()
    point = "worker_after_hypervisor_create"
    frozen = rig.start_worker(*SHORT_LEASE, faults=f"{point}:pause")
    wait_until((rig.markers / point).exists, seconds=WAIT_SECONDS_MAX, what=f"the worker stands at {point}")
    os.kill(frozen.pid, signal.SIGSTOP)
    rig.wait_for_leases()
    assert rig.carry_out(created.operation_id, "the next worker") is WorkResult.DONE
    (rig.markers / f"{point}.go").write_text("")
    os.kill(frozen.pid, signal.SIGCONT)

    wait_until(lambda: '"lease_lost"' in rig.logs(), seconds=WAIT_SECONDS_MAX, what="the frozen worker finds out")
    operation = rig.operation(created.operation_id)
    assert (operation.state, operation.lease_number) == (OperationState.DONE, 2)
    assert_made_once(rig, created.uuid)


@pytest.mark.system
def test_reconciler_requeues_work_after_lease_of_killed_worker_expires(rig: Rig) -> None:
    created = rig.create()
    rig.wait_for_kill(rig.start_worker(faults="worker_after_lease:kill"), "worker_after_lease")
    runs_out = rig.operation(created.operation_id).lease_expires_at
    assert runs_out is not None
    # A dead worker's operation is blocked for at most 15 s, however long this machine takes to find it.
    assert runs_out <= now_us(rig.db) + 15_000_000
    rig.start("reconciler")
    rig.start_worker()

    rig.wait_for_state(created.uuid, InstanceState.RUNNING)
    assert_made_once(rig, created.uuid)


@pytest.mark.system
def test_retry_that_waits_is_run_by_another_worker(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), FAILS_ONCE, node_count=1)
    created = rig.create()
    first = rig.start_worker()
    wait_until(
        lambda: (
            rig.operation(created.operation_id).attempts == 1
            and rig.operation(created.operation_id).state is OperationState.PENDING
        ),
        seconds=WAIT_SECONDS_MAX,
        what="the first attempt fails",
    )
    first.kill()
    rig.start_worker()
    rig.start("reconciler")

    rig.wait_for_state(created.uuid, InstanceState.RUNNING)
    assert rig.operation(created.operation_id).attempts == 2
    assert_made_once(rig, created.uuid)
    messages = [event.message for event in events.listing(rig.db, "instance", created.uuid)]
    assert "operation attempt failed" in messages


def test_create_whose_answer_was_lost_finds_its_own_domain(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), ANSWER_LOST_ONCE)
    created = rig.create()

    assert rig.carry_out(created.operation_id) is WorkResult.RETRY
    assert len(rig.homes(created.uuid)) == 1
    rig.wait_for_pauses()
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert_made_once(rig, created.uuid)


def attempts_to_the_end(rig: Rig, operation: str) -> list[WorkResult]:
    outcomes: list[WorkResult] = []
    while rig.operation(operation).state is OperationState.PENDING:
        outcomes.append(rig.carry_out(operation))
        rig.wait_for_pauses()
    return outcomes


def test_abandoned_create_releases_charge_if_domain_is_absent(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), NEVER_ANSWERS, node_count=1)
    created = rig.create()

    assert attempts_to_the_end(rig, created.operation_id) == [WorkResult.RETRY] * 4 + [WorkResult.FAILED]
    assert rig.instance(created.uuid).state is InstanceState.ERROR
    assert (rig.charges(created.uuid), rig.homes(created.uuid), rig.differences()) == ([], [], [])


def test_abandoned_create_keeps_charge_while_in_doubt(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), SILENT, node_count=1)
    created = rig.create()

    assert attempts_to_the_end(rig, created.operation_id)[-1] is WorkResult.FAILED
    assert rig.instance(created.uuid).state is InstanceState.ERROR
    assert len(rig.charges(created.uuid)) == 1
    failed = [e for e in events.listing(rig.db, "instance", created.uuid) if e.message == "instance create failed"]
    assert [event.payload["charge"] for event in failed] == ["kept until the node proves that no domain is there"]


def test_create_with_all_replies_lost_settles_if_domain_exists(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), ANSWER_ALWAYS_LOST, node_count=1)
    created = rig.create()

    assert attempts_to_the_end(rig, created.operation_id)[-1] is WorkResult.DONE
    assert_made_once(rig, created.uuid)


def test_permanent_refusal_moves_create_to_next_candidate(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), {})
    created = rig.create()
    rig.set_faults(created.node, REFUSES)

    assert rig.carry_out(created.operation_id) is WorkResult.REDIRECTED
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert rig.instance(created.uuid).node != created.node
    assert_made_once(rig, created.uuid)


def test_preflight_proceeds_if_no_other_node_has_room(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), {}, node_count=1)
    created = rig.create()
    samples.set_scheduling(rig.db, created.node, Scheduling.CORDONED, by=FLEET)

    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert_made_once(rig, created.uuid)


def test_pinned_create_is_never_redirected(rig: Rig) -> None:
    created = rig.create()
    rig.pin(created.uuid, created.node)
    samples.set_scheduling(rig.db, created.node, Scheduling.CORDONED, by=FLEET)

    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert rig.homes(created.uuid) == [created.node]


def test_create_that_is_pinned_elsewhere_is_redirected_to_its_pin(rig: Rig) -> None:
    created = rig.create()
    pin = next(name for name in node_names.ids(rig.db) if name != created.node)
    rig.pin(created.uuid, pin)
    samples.set_scheduling(rig.db, created.node, Scheduling.CORDONED, by=FLEET)

    assert rig.carry_out(created.operation_id) is WorkResult.REDIRECTED
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert rig.homes(created.uuid) == [pin]


def test_delete_ends_unstarted_create(rig: Rig) -> None:
    created = rig.create()
    deleting = delete_instance(rig.context, created.uuid, None, by=FLEET)

    assert rig.carry_out(deleting.operation_id) is WorkResult.DONE
    assert rig.operation(created.operation_id).state is OperationState.CANCELLED
    assert rig.carry_out(created.operation_id) is WorkResult.NOT_TAKEN
    assert_gone(rig, created.uuid)


def test_delete_waits_for_running_create(rig: Rig) -> None:
    created = rig.create()
    leased = operations.lease(rig.db, created.operation_id, "a worker at work", 60)
    assert leased is not None
    deleting = delete_instance(rig.context, created.uuid, None, by=FLEET)

    assert rig.carry_out(deleting.operation_id) is WorkResult.WAITS
    assert rig.operation(deleting.operation_id).attempts == 0
    # The lease is no longer renewed.
    assert operations.heartbeat(rig.db, leased, 0)
    rig.wait_for_leases()
    rig.wait_for_pauses()
    assert rig.carry_out(deleting.operation_id) is WorkResult.DONE
    assert not operations.heartbeat(rig.db, leased, 60)
    assert_gone(rig, created.uuid)


def test_create_of_instance_that_is_being_deleted_makes_nothing(rig: Rig) -> None:
    created = rig.create()
    delete_instance(rig.context, created.uuid, None, by=FLEET)

    assert rig.carry_out(created.operation_id) is WorkResult.CANCELLED
    assert rig.homes(created.uuid) == []


def test_operator_can_retry_failed_create_that_is_still_charged(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), SILENT, node_count=1)
    created = rig.create()
    attempts_to_the_end(rig, created.operation_id)
    rig.set_faults("n1", {})
    retry_operation(rig.db, created.operation_id)

    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    assert_made_once(rig, created.uuid)


def test_failed_create_without_charge_cannot_be_tried_again(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), NEVER_ANSWERS, node_count=1)
    created = rig.create()
    attempts_to_the_end(rig, created.operation_id)
    retry_operation(rig.db, created.operation_id)

    assert rig.carry_out(created.operation_id) is WorkResult.FAILED
    assert "create a new instance" in (rig.operation(created.operation_id).error or "")
    assert rig.homes(created.uuid) == []


@pytest.mark.system
def test_stopping_worker_finishes_current_operation(
    rig_of: list[Rig], tmp_path: Path, reset_ledger_url: str, redis_url: str
) -> None:
    rig = with_faults(rig_of, tmp_path, (reset_ledger_url, redis_url), {"delays": {"create": 1.5}})
    created = rig.create()
    worker = rig.start_worker()
    wait_until(lambda: rig.operation(created.operation_id).was_leased, seconds=WAIT_SECONDS_MAX, what="it has begun")
    worker.terminate()

    assert worker.wait(WAIT_SECONDS_MAX) == 0
    assert_made_once(rig, created.uuid)


def test_cancelled_create_ends_in_error_and_is_deleted_like_any_other(rig: Rig) -> None:
    created = rig.create()
    cancel_operation(rig.db, created.operation_id)

    assert rig.instance(created.uuid).state is InstanceState.ERROR
    assert rig.carry_out(created.operation_id) is WorkResult.NOT_TAKEN
    assert rig.carry_out(delete_instance(rig.context, created.uuid, None, by=FLEET).operation_id) is WorkResult.DONE
    assert_gone(rig, created.uuid)


@pytest.mark.system
@pytest.mark.parametrize("how", ["named", "own"])
def test_worker_serves_its_nodes_and_no_others(rig: Rig, how: str) -> None:
    created = [rig.create(f"i{number}", memory_mb=64) for number in range(8)]
    here = [item for item in created if item.node == "n1"]
    if how == "named":
        rig.start("worker", "--nodes", "n1")
    else:
        rig.start("worker", more={"FLEET_NODE_NAME": "n1"})
    for item in here:
        rig.wait_for_state(item.uuid, InstanceState.RUNNING)

    assert {rig.instance(item.uuid).state for item in created if item.node != "n1"} <= {InstanceState.CREATING}
    assert [rig.homes(item.uuid) for item in created if item.node != "n1"] == [[]] * (len(created) - len(here))


@pytest.mark.system
def test_worker_for_all_simulated_nodes_serves_new_node(rig: Rig) -> None:
    worker = rig.start_worker()
    wait_until(lambda: "daemon.started" in rig.logs(), seconds=WAIT_SECONDS_MAX, what="the worker has started")
    node_registry.register(rig.db, NodeIn(name="later", declared={"backend": "simulated"}), by=FLEET)
    rig.publish("later")
    for name in ("n1", "n2"):
        samples.set_scheduling(rig.db, name, Scheduling.CORDONED, by=FLEET)
    created = rig.create()

    assert created.node == "later"
    rig.wait_for_state(created.uuid, InstanceState.RUNNING)
    assert worker.poll() is None
