"""An instance's queue keeps the order of its requests, even if the database's clock stands still or steps back."""

from itertools import count
from uuid import UUID

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.records import operations
from fleet.ledger.records.queue import forks, queue_order
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from tests.support.databases import time_travel
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup, reschedule_setup
from tests.support.services.operation_requests import retry_operation

CLONE = str(UUID(int=1))


class Guest:
    """A running instance with an empty queue."""

    def __init__(self, db):
        self.db = db
        self.ctx = placement_setup.context(db)
        placement_setup.node(db, self.ctx, "a")
        created = reschedule_setup.running(self.ctx, {})
        self.uuid = created.uuid
        self.node_id = operations.get(db, created.operation_id).node_id
        self.end(created.operation_id, OperationState.DONE)
        self._numbers = count(1000, -1)  # so that a tie reverses the order

    def request(self, kind, instance=None, **more):
        uuid = str(UUID(int=next(self._numbers)))
        fleet_setup.planned(self.db, uuid, kind, instance or self.uuid, fleet_setup.NAMESPACE, self.node_id, **more)
        return uuid

    def end(self, operation, state):
        assert fleet_setup.ended(self.db, operations.lease(self.db, operation, "worker", 60), state)

    def queue(self):
        return [operation.uuid for operation in operations.unfinished(self.db, self.uuid)]


@pytest.fixture
def guest(db):
    return Guest(db)


@pytest.fixture(params=[0, -30], ids=["stands-still", "steps-back"])
def next_moment(request, db, guest):
    moments = count(now_us(db), request.param * time_travel.SECOND_US)
    return lambda: time_travel.still(db, next(moments))


def test_start_stays_behind_its_stop(db, guest):
    stop = change_power(guest.ctx, guest.uuid, None, OperationKind.STOP, by=FLEET)
    with time_travel.ago(db, 30):
        start = change_power(guest.ctx, guest.uuid, None, OperationKind.START, by=FLEET)

    assert guest.queue() == [stop.operation_id, start.operation_id]


def test_each_operation_joins_the_end(guest, next_moment):
    with next_moment():
        snapshot = guest.request(OperationKind.SNAPSHOT, known=[])
    with next_moment():
        restore = guest.request(OperationKind.RESTORE, known=[snapshot])
    with next_moment():
        delete = delete_instance(guest.ctx, guest.uuid, None, by=FLEET).operation_id

    assert guest.queue() == [snapshot, restore, delete]


def test_fork_keeps_its_turn_among_the_operations_of_its_source(db, guest, next_moment):
    with next_moment():
        stop = guest.request(OperationKind.STOP)
    with next_moment():
        fork = guest.request(OperationKind.FORK, CLONE, params={"source": guest.uuid})
    assert forks.is_source_busy(db, guest.uuid, before=fork)

    guest.end(stop, OperationState.DONE)
    assert not queue_order.is_empty(db, guest.uuid)
    with next_moment():
        restore = guest.request(OperationKind.RESTORE)

    assert forks.is_being_forked(db, guest.uuid, before=restore)
    assert not forks.is_source_busy(db, guest.uuid, before=fork)


def test_retry_joins_the_end_with_its_whole_time(db, guest, next_moment):
    with next_moment():
        stop = guest.request(OperationKind.STOP)
    with next_moment():
        start = guest.request(OperationKind.START, deadline_seconds=10)
    guest.end(start, OperationState.FAILED)

    with next_moment():
        retried = retry_operation(db, start)

    assert guest.queue() == [stop, start]
    assert retried.deadline_at - retried.created_at == 10 * time_travel.SECOND_US


def test_clock_that_was_ahead_stops_mattering_when_the_queue_is_empty(db, guest):
    with time_travel.ago(db, -3600):
        guest.end(guest.request(OperationKind.STOP), OperationState.DONE)

    assert queue_order.is_empty(db, guest.uuid)
    with time_travel.still(db) as now:
        start = guest.request(OperationKind.START)

    assert operations.get(db, start).created_at == now


def test_joining_does_not_wait_for_the_lock_on_an_earlier_operation(maria, mariadb_ledger_url):
    guest = Guest(maria)
    start = guest.request(OperationKind.START)
    guest.end(start, OperationState.FAILED)
    stop = guest.request(OperationKind.STOP)
    delete = str(UUID(int=2))

    def join(db):
        retry_operation(db, start)
        fleet_setup.planned(db, delete, OperationKind.DELETE, guest.uuid, fleet_setup.NAMESPACE, guest.node_id)

    with open_transaction(maria) as worker:
        assert operations.LOCK.scalar(worker, uuid=stop) == "pending"
        Other(mariadb_ledger_url, join).result()

    assert guest.queue() == [stop, start, delete]


def test_clean_up_is_not_older_than_the_domain_that_it_removes(db, guest):
    revision = now_us(db)
    fleet_setup.execute(db, f"UPDATE instances SET revision = {revision}")

    with time_travel.ago(db, 30):
        clean_up = guest.request(OperationKind.CLEAN)

    assert operations.get(db, clean_up).created_at >= revision


def test_moves_and_removals_follow_those_that_have_ended(db, guest, next_moment):
    requested = []
    for kind in (OperationKind.MIGRATE, OperationKind.CLEAN, OperationKind.EVACUATE, OperationKind.CLEAN):
        with next_moment():
            requested.append(guest.request(kind))
            guest.end(requested[-1], OperationState.FAILED)
    with next_moment():
        requested.append(delete_instance(guest.ctx, guest.uuid, None, by=FLEET).operation_id)

    history = operations.listing(db, 10, instance=guest.uuid)

    assert [operation.uuid for operation in reversed(history) if operation.uuid in requested] == requested
