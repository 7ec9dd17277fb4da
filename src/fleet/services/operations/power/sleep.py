"""Putting idle instances to sleep, and restoring them for an operation that needs them running."""

from typing import Final

from fleet.ledger.plan import Plan
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instance_queries import sleepy
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import NewOperation
from fleet.model.access.actor import FLEET
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import WorkResult
from fleet.model.power import power_limits
from fleet.model.power.idleness import AwakeInstance
from fleet.model.storage.disk_change import DISK_KINDS
from fleet.queue.jobs import WakeUp
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.operations.acceptance import refusal_of
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.held_operation import HeldOperation, Text, operation_call
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.obstacles import Situation
from fleet.services.operations.power.power import RESULTS

ASLEEP: Final = "instance went to sleep"
RESTORED: Final = "instance restored from sleep"


@node_call("guests.awake")
def awake(scope: NodeScope, node_ids: list[int]) -> list[AwakeInstance]:
    scope.require(*node_ids)
    return sleepy.awake(scope.db, node_ids)


@node_call("guests.idle")
def report_idle(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int) -> None:
    """Request sleep for a sleepy instance that has not changed since `as_of_us`."""
    instance = next((sleeper for sleeper in scope.call(awake, [node_id]) if sleeper.uuid == uuid), None)
    stored = instances.get(scope.db, uuid)
    if instance is None or stored is None or instance.updated_at_us != as_of_us:
        return
    if refusal_of(OperationKind.SLEEP, Situation(scope.db, stored)):
        return
    operation = NewOperation(
        uuid=scope.ctx.new_uuid(),
        kind=OperationKind.SLEEP,
        instance_uuid=uuid,
        namespace=instance.namespace,
        node_id=node_id,
        known=(),
        deadline_seconds=power_limits.SLEEP.seconds(stored.sizes.current.memory_mb),
        by=FLEET,
    )
    payload = {"operation": operation.uuid, "idle_seconds": instance.idle_seconds}
    plan = Plan(
        changes=(InstanceChange(uuid=uuid, states={InstanceState.RUNNING}, as_of_us=as_of_us),),
        operation=operation,
        events=(Event("instance", uuid, "instance sleep requested", payload, by=FLEET),),
    )
    submit(scope.ctx, plan, "worker_after_sleep_commit_before_wake")


@operation_call("sleep.begin", OperationKind.SLEEP)
def begin(operation: HeldOperation) -> WorkResult | None:
    """None: the worker saves the guest now."""
    instance = operation.instance()
    if instance is None or instance.state is not InstanceState.RUNNING or instance.node_id != operation.leased.node_id:
        return operation.end(OperationState.CANCELLED, "its instance no longer runs on this node")
    return None


@operation_call("sleep.done", OperationKind.SLEEP)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    change = operation.change(
        states={InstanceState.RUNNING}, to_state=InstanceState.STOPPED, sleeping=True, guest=facts_of(guest)
    )
    return operation.settle(Plan(changes=(change,), events=(operation.event(ASLEEP),)))


@operation_call("sleep.failed", OperationKind.SLEEP)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    state, why = operation.ending(error)
    return operation.end(state, why)


@operation_call("sleep.restored", *RESULTS, *DISK_KINDS, OperationKind.MIGRATE, OperationKind.CHANGE_DISC)
def restored(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    """Queue the operation again, which then finds a running instance."""
    operation.require_charge()
    leased = operation.leased
    change = operation.change(states={InstanceState.STOPPED}, to_state=InstanceState.RUNNING, guest=facts_of(guest))
    plan = Plan(changes=(change,), events=(operation.event(RESTORED),))
    operation.commit(plan, OperationState.PENDING, counted=False)
    operation.ctx.wake(WakeUp(leased.uuid, leased.node_id, leased.number))
    return WorkResult.WAITS
