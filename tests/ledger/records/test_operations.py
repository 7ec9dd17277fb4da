"""Operations on both backends: leased once, guarded by the lease number, and scheduled by the database clock."""

from __future__ import annotations

import threading
import uuid

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.model.access.reach import Reach
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import LeasedOperation
from tests.servers import wait_until
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.services.operation_requests import cancel_operation, retry_operation

WORKERS = 8
ROUNDS = 15


def add(
    db: Database, *, kind: OperationKind = OperationKind.CREATE, delay_seconds: float = 0, instance: str = ""
) -> str:
    operation = str(uuid.uuid4())
    fleet_setup.planned(db, operation, kind, instance or str(uuid.uuid4()), "ns", 7, delay_seconds=delay_seconds)
    return operation


def take(db: Database, operation: str, owner: str = "w", seconds: float = 60) -> LeasedOperation:
    leased = operations.lease(db, operation, owner, seconds)
    assert leased is not None
    return leased


def end_lease(db: Database, leased: LeasedOperation) -> None:
    """Expire the lease and wait until the database clock has passed its end."""
    assert operations.heartbeat(db, leased, 0)
    wait_until(
        lambda: leased.uuid in {found.uuid for found in operations.due(db, 10)}, seconds=5, what="the lease has ended"
    )


def state_of(db: Database, operation: str) -> OperationState:
    found = operations.get(db, operation)
    assert found is not None
    return found.state


def test_operation_is_leased_once(db: Database) -> None:
    operation = add(db)
    leased = take(db, operation, "first")

    assert (leased.kind, leased.node_id, leased.attempts, leased.number) == (OperationKind.CREATE, 7, 1, 1)
    assert operations.lease(db, operation, "second", 60) is None


def race(db: Database, operation: str, barrier: threading.Barrier, won: list[str]) -> None:
    name = threading.current_thread().name
    barrier.wait()
    if operations.lease(db, operation, name, 60) is not None:
        won.append(name)


def test_exactly_one_of_many_workers_gets_lease(db: Database) -> None:
    for _ in range(ROUNDS):
        operation = add(db)
        barrier = threading.Barrier(WORKERS)
        won: list[str] = []

        threads = [threading.Thread(target=race, args=(db, operation, barrier, won)) for _ in range(WORKERS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(won) == 1


def test_operation_that_is_not_due_is_not_leased(db: Database) -> None:
    operation = add(db, delay_seconds=3600)

    assert operations.lease(db, operation, "w", 60) is None
    assert operations.due(db, 10) == []


def test_expired_lease_goes_to_next_worker_and_shuts_out_previous_one(db: Database) -> None:
    operation = add(db)
    stale = take(db, operation, "stale")
    end_lease(db, stale)
    fresh = take(db, operation, "fresh")

    assert fresh.number == stale.number + 1
    assert not operations.heartbeat(db, stale, 60)
    assert not operations.heartbeat(db, stale, 60, step="anything")
    assert not fleet_setup.ended(db, stale)
    assert not fleet_setup.ended(db, stale, OperationState.PENDING, error="late", retry_seconds=1)
    assert not fleet_setup.ended(db, stale, OperationState.FAILED, error="late")
    assert not fleet_setup.ended(db, stale, OperationState.PENDING, node_id=8)
    assert fleet_setup.ended(db, fresh)
    assert state_of(db, operation) is OperationState.DONE


def test_heartbeat_keeps_lease(db: Database) -> None:
    with time_travel.ago(db, 100):
        operation = add(db)
        leased = take(db, operation, seconds=60)
        assert operations.heartbeat(db, leased, 3600)

    assert operations.lease(db, operation, "other", 60) is None


def test_failed_attempt_is_due_again_after_its_pause(db: Database) -> None:
    with time_travel.ago(db, 100):
        operation = add(db)
        leased = take(db, operation)
        assert fleet_setup.ended(db, leased, OperationState.PENDING, error="no answer", retry_seconds=60)
        assert operations.due(db, 10) == []
        assert operations.lease(db, operation, "w", 60) is None

    assert [found.uuid for found in operations.due(db, 10)] == [operation]
    again = take(db, operation)
    assert (again.attempts, again.number) == (2, 2)
    found = operations.get(db, operation)
    assert found is not None
    assert found.error == "no answer"


def test_waiting_for_another_operation_costs_no_attempt(db: Database) -> None:
    operation = add(db)
    assert fleet_setup.ended(db, take(db, operation), OperationState.PENDING, counted=False)

    assert take(db, operation).attempts == 1


def test_due_lists_pending_and_expired_work_and_nothing_else(db: Database) -> None:
    pending, expired, held, done = (add(db) for _ in range(4))
    end_lease(db, take(db, expired))
    take(db, held)
    finished = take(db, done)
    fleet_setup.ended(db, finished)

    assert {item.uuid for item in operations.due(db, 10)} == {pending, expired}


def test_waiting_counts_due_unleased_operations(db: Database) -> None:
    add(db)
    add(db)
    add(db, delay_seconds=60)
    take(db, add(db))

    assert operations.waiting(db, [7, 8]) == {7: 2, 8: 0}
    assert operations.waiting(db, []) == {}


def test_due_is_read_page_by_page_without_gap(db: Database) -> None:
    added = {add(db) for _ in range(7)}
    found: list[str] = []
    while page := operations.due(db, 3, after=found[-1] if found else ""):
        found += [item.uuid for item in page]

    assert found == sorted(added)


def test_fresh_work_is_left_to_its_own_wake_up(db: Database) -> None:
    add(db)

    assert operations.due(db, 10, grace_seconds=60) == []


def test_redirected_operation_starts_anew_on_other_node(db: Database) -> None:
    operation = add(db)
    leased = take(db, operation)
    operations.heartbeat(db, leased, 60, step="somewhere")
    assert fleet_setup.ended(db, leased, OperationState.PENDING, node_id=9, step="")

    again = take(db, operation)
    assert (again.node_id, again.step, again.number) == (9, "", 2)


def test_cancel_ends_unleased_work_and_shuts_out_expired_worker(db: Database) -> None:
    operation = add(db, kind=OperationKind.START)
    stale = take(db, operation)
    with pytest.raises(Conflict, match="running"):
        cancel_operation(db, operation)
    end_lease(db, stale)

    assert cancel_operation(db, operation).state is OperationState.CANCELLED
    assert not operations.heartbeat(db, stale, 60)
    assert operations.lease(db, operation, "w", 60) is None


def test_delete_cannot_be_cancelled(db: Database) -> None:
    operation = add(db, kind=OperationKind.DELETE)

    with pytest.raises(Conflict, match="delete"):
        cancel_operation(db, operation)


def test_only_failed_operation_is_tried_again(db: Database) -> None:
    operation = add(db)
    with pytest.raises(Conflict, match="pending"):
        retry_operation(db, operation)
    assert fleet_setup.ended(db, take(db, operation), OperationState.FAILED)

    again = retry_operation(db, operation)
    assert (again.state, again.attempts) == (OperationState.PENDING, 0)
    assert take(db, operation).attempts == 1


def test_unknown_operation_is_not_found(db: Database) -> None:
    assert operations.get(db, str(uuid.uuid4())) is None


def test_listing_is_newest_first_and_pages(db: Database) -> None:
    added = [add(db) for _ in range(5)]
    first = operations.listing(db, 3)
    rest = operations.listing(db, 3, before=(first[-1].created_at, first[-1].uuid))

    assert {item.uuid for item in [*first, *rest]} == set(added)
    assert [item.created_at for item in [*first, *rest]] == sorted(
        (item.created_at for item in [*first, *rest]), reverse=True
    )
    assert operations.listing(db, 3, reach=Reach("other")) == []
    assert operations.listing(db, 3, state=OperationState.DONE) == []


def test_only_operations_that_have_not_ended_are_unfinished(db: Database) -> None:
    instance = str(uuid.uuid4())
    create, ended = add(db, instance=instance), add(db, instance=instance)
    assert fleet_setup.ended(db, take(db, ended), OperationState.FAILED)
    delete = take(db, add(db, kind=OperationKind.DELETE, instance=instance))

    with db.read() as conn:
        assert [item.uuid for item in operations.unfinished(conn, instance)] == [create, delete.uuid]
