"""The queue of an instance: its limit, its order after a retry, and what it adds to its node's waiting jobs."""

import pytest

from fleet.ledger.records import operations
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, RateLimited
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import begin, carry_on, running
from tests.support.rigs.rig import Rig
from tests.support.services.operation_requests import cancel_operation, retry_operation

pytestmark = pytest.mark.system

STOP, START = OperationKind.STOP, OperationKind.START
STOP_FAILS = {"failures": {"stop": {"probability": 1, "fault": "refused"}}}


def power(rig: Rig, uuid: str, kind: OperationKind, **options) -> str:
    return change_power(rig.context, uuid, None, kind, by=FLEET, **options).operation_id


def fill_queue(rig: Rig, uuid: str) -> list[str]:
    return [power(rig, uuid, kind) for kind in 4 * (STOP, START)]


def failed_stop(rig: Rig, uuid: str) -> str:
    rig.set_faults("n1", STOP_FAILS)
    stop = power(rig, uuid, STOP)
    assert rig.carry_out(stop) is WorkResult.FAILED
    rig.set_faults("n1", {})
    return stop


def test_ninth_operation_is_refused(rig):
    uuid = running(rig, "n1")
    failed = failed_stop(rig, uuid)
    queue = fill_queue(rig, uuid)

    with pytest.raises(RateLimited):
        power(rig, uuid, STOP)
    with pytest.raises(RateLimited):
        migrate_instance(rig.context, rig.instance(uuid), "n2", by=FLEET)
    with pytest.raises(RateLimited):
        retry_operation(rig.context, failed)

    assert power(rig, uuid, START) == queue[-1]  # a repeated request adds nothing
    assert [operation.uuid for operation in operations.unfinished(rig.db, uuid)] == queue
    assert len(rig.charges(uuid)) == 1


def test_forced_stop_overtakes_full_queue(rig):
    uuid = running(rig, "n1")
    queue = fill_queue(rig, uuid)

    assert rig.carry_out(power(rig, uuid, STOP, force=True)) is WorkResult.DONE

    assert rig.instance(uuid).state == "stopped"
    assert {rig.operation(earlier).state for earlier in queue} == {"cancelled"}


def test_forced_stop_waits_for_running_start(rig):
    uuid = running(rig, "n1")
    rig.carry_out(power(rig, uuid, STOP))
    start = power(rig, uuid, START)
    assert operations.lease(rig.db, start, "other", 600)

    assert rig.carry_out(power(rig, uuid, STOP, force=True)) is WorkResult.WAITS
    assert rig.operation(start).state == "running"


def test_delete_overtakes_full_queue(rig):
    uuid = running(rig, "n1")
    fill_queue(rig, uuid)

    assert rig.carry_out(delete_instance(rig.context, uuid, None, by=FLEET).operation_id) is WorkResult.DONE
    assert rig.instance(uuid).state == "deleted"


def test_waiting_operations_are_neither_counted_nor_swept(rig):
    uuid = running(rig, "n1")
    queue = fill_queue(rig, uuid)
    node_id = rig.instance(uuid).node_id

    assert operations.waiting(rig.db, [node_id]) == {node_id: 1}
    assert [operation.uuid for operation in operations.due(rig.db, 100)] == queue[:1]

    assert operations.lease(rig.db, queue[0], "other", 600)
    assert operations.waiting(rig.db, [node_id]) == {node_id: 0}
    assert operations.due(rig.db, 100) == []


def test_namespace_adds_at_most_eight_waiting_jobs(rig):
    namespaces.ensure(rig.db, "other")
    on_n1 = {"cpus": 1, "memory_mb": 64, "placement": {"node": "n1"}}
    for namespace, count in (("system", 12), ("other", 3)):
        for _ in range(count):
            create_instance(rig.context, namespace, InstanceRequest.model_validate(on_n1), by=FLEET)

    assert list(operations.waiting(rig.db, rig.node_ids).values()) == [8 + 3, 0]


def test_retried_stop_waits_for_migration(rig):
    uuid = running(rig, "n1")
    stop = failed_stop(rig, uuid)
    migration = begin(rig, uuid, "n2")
    assert rig.carry_out(migration) is WorkResult.REDIRECTED

    retry_operation(rig.context, stop)

    assert rig.carry_out(stop) is WorkResult.WAITS
    assert carry_on(rig, migration) is WorkResult.DONE
    assert carry_on(rig, stop) is WorkResult.DONE
    assert [domain.state for domain in rig.driver("n2").domains()] == ["shut_off"]


def test_retry_does_not_wait_behind_delete(rig):
    uuid = running(rig, "n1")
    stop = failed_stop(rig, uuid)
    delete_instance(rig.context, uuid, None, by=FLEET)

    with pytest.raises(Conflict, match="in state deleting"):
        retry_operation(rig.context, stop)


@pytest.mark.parametrize("kind", ["create", "stop"])
def test_cancel_outlives_the_worker_that_held_the_operation(rig, kind):
    operation = rig.create().operation_id if kind == "create" else power(rig, running(rig), STOP)
    assert operations.lease(rig.db, operation, "dies", 600)

    assert cancel_operation(rig.context, operation).state == "running"
    execute(rig.db, "UPDATE operations SET lease_expires_at = 0")

    assert rig.carry_out(operation) is WorkResult.CANCELLED
    instance = rig.instance(rig.operation(operation).instance_uuid)
    assert (instance.state, len(rig.charges(instance.uuid))) == (("error", 0) if kind == "create" else ("running", 1))


def test_start_that_was_put_back_meanwhile_is_cancelled(rig):
    uuid = running(rig)
    power(rig, uuid, STOP)
    start = rig.operation(power(rig, uuid, START))
    assert rig.carry_out(start.uuid) is WorkResult.WAITS

    assert cancel(rig.context, start, by=FLEET).state == "cancelled"
