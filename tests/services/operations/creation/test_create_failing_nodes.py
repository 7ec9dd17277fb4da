"""A failed create moves to another node once the first node confirms that no domain exists."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import InstanceState, OperationState
from fleet.model.nodes.node import Scheduling
from fleet.model.operations.operation import WorkResult
from fleet.services.base.configuration import Configuration
from fleet.services.monitoring.metrics import Gauges
from fleet.services.operations.engine import held_operation
from tests.servers import wait_until
from tests.support.api.views import scraped
from tests.support.rigs.rig import SHORT_LEASE, WAIT_SECONDS_MAX, Rig, assert_made_once

pytestmark = pytest.mark.system

UNREACHABLE: Final = {"probability": 1, "fault": "unreachable"}
CREATES_NOTHING: Final[Mapping[str, Any]] = {"failures": {"create": UNREACHABLE}}
UNRESPONSIVE: Final[Mapping[str, Any]] = {"failures": {"create": UNREACHABLE, "domains": UNREACHABLE}}

OVER: Final = Sql("UPDATE nodes SET ranks_last_until = {now} - 1 WHERE ranks_last_until IS NOT NULL")


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(held_operation, "RETRY_SECONDS_FIRST", 0.02)


@pytest.fixture
def rig(tmp_path: Path, reset_ledger_url: str, redis_url: str) -> Iterator[Rig]:
    made = Rig(tmp_path, reset_ledger_url, redis_url, node_count=3)
    yield made
    made.close()


def outcomes(rig: Rig, operation: str) -> list[WorkResult]:
    """Carry the operation out until it ends."""
    found: list[WorkResult] = []
    while rig.operation(operation).state is OperationState.PENDING:
        rig.wait_for_pauses()
        found.append(rig.carry_out(operation))
    return found


def ranks_last(rig: Rig, name: str) -> int | None:
    node = node_registry.get(rig.db, name)
    assert node is not None
    return node.ranks_last_until_us


def nodes_tried(rig: Rig, uuid: str) -> list[str]:
    """The nodes that the instance was placed on, in order."""
    recorded = [event for event in events.listing(rig.db, "instance", uuid) if event.message == "instance placed"]
    return [event.payload["node"] for event in sorted(recorded, key=lambda event: event.payload["placement_attempts"])]


def test_every_create_ends_on_node_that_works(rig: Rig) -> None:
    for name in ("n1", "n2"):
        rig.set_faults(name, CREATES_NOTHING)
    for number in range(4):
        created = rig.create(f"i{number}")

        assert outcomes(rig, created.operation_id)[-1] is WorkResult.DONE
        assert rig.instance(created.uuid).node == "n3"
        tried = nodes_tried(rig, created.uuid)
        assert (tried[0], tried[-1], len(set(tried))) == (created.node, "n3", len(tried))
        assert_made_once(rig, created.uuid)


def test_no_node_is_tried_twice_for_one_instance(rig: Rig) -> None:
    for name in ("n1", "n2", "n3"):
        rig.set_faults(name, CREATES_NOTHING)
    created = rig.create()

    assert outcomes(rig, created.operation_id) == [WorkResult.REDIRECTED] * 2 + [WorkResult.RETRY] * 2 + [
        WorkResult.FAILED
    ]
    assert sorted(nodes_tried(rig, created.uuid)) == ["n1", "n2", "n3"]
    assert rig.instance(created.uuid).state is InstanceState.ERROR
    assert (rig.charges(created.uuid), rig.homes(created.uuid), rig.differences()) == ([], [], [])


def test_create_stays_on_node_that_cannot_confirm_absence(rig: Rig) -> None:
    created = rig.create()
    rig.set_faults(created.node, UNRESPONSIVE)

    assert outcomes(rig, created.operation_id) == [WorkResult.RETRY] * 4 + [WorkResult.FAILED]
    assert nodes_tried(rig, created.uuid) == [created.node]
    assert rig.instance(created.uuid).state is InstanceState.ERROR
    assert [node_id for node_id, _settled in rig.charges(created.uuid)] == [rig.instance(created.uuid).node_id]
    assert rig.differences() == []


def test_absence_confirmed_on_last_attempt_still_tries_next_node(rig: Rig) -> None:
    created = rig.create()
    rig.set_faults(created.node, UNRESPONSIVE)
    for _ in range(4):
        rig.wait_for_pauses()
        assert rig.carry_out(created.operation_id) is WorkResult.RETRY
    rig.set_faults(created.node, CREATES_NOTHING)

    assert outcomes(rig, created.operation_id) == [WorkResult.REDIRECTED, WorkResult.DONE]
    assert rig.instance(created.uuid).node != created.node
    assert_made_once(rig, created.uuid)


def test_pinned_create_is_retried_on_same_node(rig: Rig) -> None:
    created = rig.create()
    rig.pin(created.uuid, created.node)
    rig.set_faults(created.node, CREATES_NOTHING)

    assert rig.carry_out(created.operation_id) is WorkResult.RETRY
    rig.set_faults(created.node, {})
    assert outcomes(rig, created.operation_id) == [WorkResult.DONE]
    assert rig.homes(created.uuid) == [created.node]


def test_create_without_alternative_is_retried_on_same_node(rig: Rig) -> None:
    created = rig.create()
    for name in {"n1", "n2", "n3"} - {created.node}:
        samples.set_scheduling(rig.db, name, Scheduling.CORDONED, by=FLEET)
    rig.set_faults(created.node, CREATES_NOTHING)

    assert rig.carry_out(created.operation_id) is WorkResult.RETRY
    recorded = {event.payload.get("message") for event in events.listing(rig.db, "instance", created.uuid)}
    assert "every node that fits was tried for this instance already" in recorded
    rig.set_faults(created.node, {})
    assert outcomes(rig, created.operation_id) == [WorkResult.DONE]
    assert_made_once(rig, created.uuid)


def test_node_on_which_creates_fail_ranks_last_until_one_succeeds(rig: Rig) -> None:
    rig.set_faults("n1", CREATES_NOTHING)
    while ranks_last(rig, "n1") is None:
        first = rig.create()
        assert outcomes(rig, first.operation_id)[-1] is WorkResult.DONE
    placed = {rig.create(f"more{number}", memory_mb=64).node for number in range(8)}
    assert placed == {"n2", "n3"}

    for name in ("n2", "n3"):
        samples.set_scheduling(rig.db, name, Scheduling.CORDONED, by=FLEET)
    rig.set_faults("n1", {})
    last = rig.create("last")
    assert last.node == "n1"
    assert outcomes(rig, last.operation_id) == [WorkResult.DONE]
    assert ranks_last(rig, "n1") is None


def test_node_penalty_doubles_per_failure_up_to_30_minutes(rig: Rig) -> None:
    node = node_registry.get(rig.db, "n1")
    assert node is not None
    minutes = []
    for _ in range(7):
        node_registry.create_failed(rig.db, node.node_id, "n1", "it failed")
        node_registry.create_failed(rig.db, node.node_id, "n1", "and so did another on its way")
        until = ranks_last(rig, "n1")
        assert until is not None
        minutes.append(round((until - now_us(rig.db)) / 60_000_000))
        rig.db.unit(lambda conn: OVER.run(conn).rowcount)
    assert minutes == [1, 2, 4, 8, 16, 30, 30]
    recorded = [event.message for event in events.listing(rig.db, "node", "n1")]
    assert recorded.count("node ranks last after a failed create") == 7


def test_metric_shows_the_nodes_that_emulate(rig: Rig) -> None:
    node_registry.report_worker(rig.db, "n1", {"emulated": False})
    node_registry.report_worker(rig.db, "n2", {"emulated": True})

    [metric] = [metric for metric in scraped(Gauges(rig.db)) if metric.name == "node_emulated"]

    assert [sample.labels["node"] for sample in metric.samples if sample.value] == ["n2"]


def test_metric_shows_node_for_as_long_as_it_ranks_last(rig: Rig) -> None:
    def shown() -> dict[str, float]:
        [metric] = [metric for metric in scraped(Gauges(rig.db)) if metric.name == "node_failing"]
        return {sample.labels["node"]: sample.value for sample in metric.samples}

    node_registry.create_failed(rig.db, rig.node_ids[1], "n2", "it failed")
    assert shown() == {"n1": 0, "n2": 1, "n3": 0}
    rig.db.unit(lambda conn: OVER.run(conn).rowcount)
    assert shown() == {"n1": 0, "n2": 0, "n3": 0}


def test_consecutive_failures_cordon_node_and_success_restarts_count(rig: Rig) -> None:
    cluster_config.store(rig.db, "NODE_FAILURES_CORDON", "2", by=FLEET)
    rig.context = replace(rig.context, configuration=Configuration(rig.db, time.monotonic))
    seen = []
    for faults in (CREATES_NOTHING, {}, CREATES_NOTHING, CREATES_NOTHING):
        rig.set_faults("n1", faults)
        rig.carry_out(rig.create(placement={"node": "n1"}).operation_id)
        seen.append(node_registry.listing(rig.db, 1)[0].scheduling)

    assert seen == [Scheduling.ENABLED] * 3 + [Scheduling.CORDONED]
    [event] = [event for event in events.listing(rig.db, "node", "n1") if event.level == "error"]
    assert (event.message, event.payload["failures"]) == ("node cordoned after failed creates", 2)
    assert rig.differences() == []


def test_failures_do_not_end_drain(rig: Rig) -> None:
    samples.set_scheduling(rig.db, "n1", Scheduling.DRAINING, by=FLEET)
    node_registry.create_failed(rig.db, rig.node_ids[0], "n1", "it failed", cordon_after=1)
    assert node_registry.listing(rig.db, 1)[0].scheduling is Scheduling.DRAINING


@pytest.mark.system
def test_frozen_worker_leaves_no_second_domain_after_reschedule(rig: Rig) -> None:
    created = rig.create()
    point = "worker_before_hypervisor_create"
    frozen = rig.start_worker(*SHORT_LEASE, faults=f"{point}:pause")
    wait_until((rig.markers / point).exists, seconds=WAIT_SECONDS_MAX, what=f"the worker stands at {point}")
    os.kill(frozen.pid, signal.SIGSTOP)
    rig.wait_for_leases()
    rig.set_faults(created.node, CREATES_NOTHING)
    assert rig.carry_out(created.operation_id) is WorkResult.REDIRECTED
    assert outcomes(rig, created.operation_id) == [WorkResult.DONE]
    (rig.markers / f"{point}.go").write_text("")
    os.kill(frozen.pid, signal.SIGCONT)

    wait_until(lambda: '"lease_lost"' in rig.logs(), seconds=WAIT_SECONDS_MAX, what="the frozen worker finds out")
    assert rig.instance(created.uuid).node != created.node
    assert_made_once(rig, created.uuid)


def test_create_that_fails_by_its_own_request_counts_against_no_node(rig: Rig) -> None:
    for name in ("n1", "n2", "n3"):
        rig.driver(name).vcpu_limit = 1
    created = rig.create(cpus=2)

    assert outcomes(rig, created.operation_id)[-1] is WorkResult.FAILED
    assert [ranks_last(rig, name) for name in ("n1", "n2", "n3")] == [None] * 3
