"""Waiting for capacity: the order of the queue, its limits, and the ways in which a wait ends."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from fleet.ledger.checks import metrics_queries
from fleet.ledger.db.database import Database
from fleet.ledger.records import instances, operations
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.requests import waiting
from fleet.model.access.actor import FLEET
from fleet.model.errors import RateLimited
from fleet.model.lifecycle import InstanceState
from fleet.model.request import InstanceRequest
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup

WAIT = {"wait_for_capacity_seconds": 600}


@pytest.fixture(autouse=True)
def no_time_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fleet.services.operations.creation.wait_queue.SLICE_SECONDS", 600)
    monkeypatch.setattr("fleet.services.operations.creation.wait_queue.RETRY_SECONDS", 600)


def full(db: Database, **config: str) -> tuple[Context, list[str]]:
    """A node with four vCPUs, and the two instances that fill it."""
    ctx = placement_setup.context(db, **config)
    placement_setup.node(db, ctx, "secret", cpus=4)
    return ctx, [placement_setup.created(ctx, cpus=2, external=True).uuid for _ in range(2)]


def wait(ctx: Context, **more: Any) -> str:
    created = placement_setup.created(ctx, WAIT, **more)
    assert (created.state, created.node) == ("pending", "")
    fleet_setup.tick(ctx.database)  # so that the next request is younger
    return created.uuid


def view(db: Database, uuid: str) -> instances.InstanceView:
    found = instances.get(db, uuid)
    assert found
    return found


def test_oldest_that_fits_is_placed_first(db: Database) -> None:
    ctx, fillers = full(db)
    large, older, younger = wait(ctx, cpus=4, external=True), wait(ctx, cpus=2), wait(ctx, cpus=1)
    assert len(instances.listing(db, None, 9, state=InstanceState.PENDING)) == 3
    assert instances.listing(db, None, 9, state=InstanceState.CREATING) == []
    assert metrics_queries.read(db).instances == {"pending": 3, "running": 2}

    delete_instance(ctx, fillers[0], None, by=FLEET)
    WaitQueue(placement_setup.process(db)).advance()

    assert [view(db, uuid).state for uuid in (large, older, younger)] == ["pending", "creating", "pending"]
    assert (view(db, older).node, view(db, older).placement_attempts) == ("secret", 1)
    assert [one.kind for one in operations.listing(db, 9, instance=older)] == ["create"]
    assert len(fleet_setup.rows(db, "SELECT id FROM decisions WHERE outcome = 'refused'")) == 3
    assert view(db, large).wait_reason == "out_of_capacity; 0 of 1 nodes fit: 1 sufficient_idle_cpu"
    fleet_setup.assert_exact(db)


def test_queue_keeps_its_order_when_the_clock_steps_back(db: Database) -> None:
    ctx, _ = full(db)
    first = wait(ctx)
    with time_travel.ago(db, 30):
        second = wait(ctx)

    assert [entry.uuid for entry in waiting.queue(db)] == [first, second]


def test_equal_requests_are_decided_once_and_only_after_a_change(db: Database) -> None:
    ctx, _ = full(db)
    uuids = [wait(ctx, name=name, external=True) for name in "abc"]
    seed = Mock(return_value=1)
    queue = WaitQueue(replace(ctx, seed=seed))

    queue.advance()
    queue.advance()
    assert seed.call_count == 1

    placement_setup.node(db, ctx, "new")
    queue.advance()
    assert {(view(db, uuid).state, view(db, uuid).node) for uuid in uuids} == {(InstanceState.RUNNING, "new")}


@pytest.mark.parametrize("claimed", [False, True])
def test_queue_stops_asking_the_ledger_when_the_room_is_gone(db: Database, claimed: bool) -> None:
    ctx, fillers = full(db, claim_enforcement="hard")
    namespaces.ensure(db, "ci")
    uuids = [wait(ctx, namespace="ci", cpus=1 if claimed else 2, memory_mb=64 + n) for n in range(5)]
    delete_instance(ctx, fillers[0], None, by=FLEET)
    if claimed:
        fleet_setup.claim(db, limit=(1, 999, 0), namespace="ci")
    points: list[str] = []
    WaitQueue(replace(ctx, fault=points.append)).advance()

    assert [one.uuid for one in waiting.queue(db)] == uuids[1:]
    assert points.count("place_after_decide") == 2
    assert ("claim" in str(view(db, uuids[-1]).wait_reason)) is claimed


def test_refusal_that_waiting_cannot_cure_is_returned(db: Database) -> None:
    ctx, _ = full(db)
    bodies: list[dict[str, Any]] = [{"cpus": 5}, {"arch": "arm64"}, {"placement": {"labels": {"a": "b"}}}, {"gpus": 1}]
    for body in bodies:
        placement_setup.refused(placement_setup.create(ctx, WAIT | body))
    assert waiting.queue(db) == []


def test_expired_instance_is_never_placed(db: Database) -> None:
    ctx, fillers = full(db)
    with time_travel.ago(db, 601):
        uuid = wait(ctx)
    delete_instance(ctx, fillers[0], None, by=FLEET)
    WaitQueue(ctx).advance()

    assert (view(db, uuid).state, view(db, uuid).node) == (InstanceState.ERROR, None)
    assert "expired: out_of_capacity" in str(view(db, uuid).error)
    limited = placement_setup.context(db, pending_instances_max="1")
    with pytest.raises(RateLimited):
        wait(limited, cpus=4)
    assert delete_instance(ctx, uuid, None, by=FLEET).state == "deleted"
    wait(limited, cpus=4)


def test_delete_during_the_placement_leaves_no_charge(db: Database) -> None:
    ctx, fillers = full(db)
    uuid = wait(ctx)
    delete_instance(ctx, fillers[0], None, by=FLEET)
    WaitQueue(placement_setup.overtaken(ctx, lambda: delete_instance(ctx, uuid, None, by=FLEET))).advance()

    assert (view(db, uuid).state, list(fleet_setup.charged_to(db))) == (InstanceState.DELETED, fillers[1:])
    fleet_setup.assert_exact(db)


def test_two_reconcilers_place_an_instance_once(db: Database) -> None:
    ctx, fillers = full(db)
    uuid = wait(ctx)
    delete_instance(ctx, fillers[0], None, by=FLEET)
    WaitQueue(placement_setup.overtaken(ctx, WaitQueue(placement_setup.process(db)).advance)).advance()

    assert len(operations.listing(db, 9, instance=uuid)) == 1
    fleet_setup.assert_exact(db)


def test_limit_holds_in_a_burst_and_a_retry_gets_its_first_answer(db: Database) -> None:
    ctx, _ = full(db, pending_instances_max="3")
    request = InstanceRequest(cpus=1, memory_mb=64, wait_for_capacity_seconds=600)
    key = RetryKey(namespace=fleet_setup.NAMESPACE, key="k", digest="d")
    first = create_instance(ctx, key.namespace, request, key, by=FLEET)

    def ask(_: int) -> None:
        with suppress(RateLimited):
            wait(ctx)

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(ask, range(6)))

    assert create_instance(ctx, key.namespace, request, key, by=FLEET) == first
    assert len(waiting.queue(db)) == 3
