"""The ledger's side of an evacuation, for its destination."""

from dataclasses import dataclass
from typing import Final

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.plan import AbortMove, Plan, SettleMove
from fleet.ledger.records import evacuation, migration
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.errors import FencedOff
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operation import CREATING_STEP, STALE_MEMORY, EvacuationMethod, WorkResult
from fleet.services.operations.held_operation import Definition, HeldOperation, Text, facts_of, operation_call

CLEAN_UP_SECONDS: Final = 2.0
STARTED_AGAIN: Final = frozenset({InstanceState.RUNNING, InstanceState.CREATING, STALE_MEMORY})


@dataclass(frozen=True, slots=True)
class EvacuationJob:
    definition: Definition
    shared: bool  # the disk is on this node's storage
    interruption: str | None


def _arriving(operation: HeldOperation) -> InstanceView | None:
    """Return the lost instance if the operation's node is the destination of its move."""
    instance, ends = operation.instance(), migration.ends(operation.db, operation.instance_uuid)
    return instance if ends and ends.destination == operation.leased.node_id else None


def _is_shared(operation: HeldOperation) -> bool:
    method = EvacuationMethod(operation.leased.params["method"])
    if method is EvacuationMethod.CREATE:
        return migration.sees_disk(operation.db, operation.instance_uuid, operation.leased.node_id)
    return method is EvacuationMethod.RESTART


@operation_call("evacuate.begin", OperationKind.EVACUATE)
def begin(operation: HeldOperation) -> EvacuationJob | WorkResult:
    leased, instance = operation.leased, _arriving(operation)
    if instance is None or instance.state is not InstanceState.LOST:
        return operation.end(OperationState.FAILED, "its move has ended; evacuate the node again")
    shared, interruption = _is_shared(operation), operation.interruption()
    may_wait = leased.step != CREATING_STEP and not interruption
    if may_wait and migration.is_cleaning(operation.db, instance.uuid, leased.node_id, copies=not shared):
        return operation.wait("waits for the removal of an older copy", CLEAN_UP_SECONDS)
    # This is the next start that a pending resize waits for. A disk that had not grown yet keeps its size.
    size = instance.sizes.target._replace(disk_gb=instance.sizes.current.disk_gb)
    starts, reuses_disk = instance.lost_from in STARTED_AGAIN, leased.params["method"] == EvacuationMethod.RESTART
    definition = operation.definition(instance, **size._asdict(), starts=starts, reuses_disk=reuses_disk)
    return EvacuationJob(definition, shared, interruption.reason if interruption else None)


@operation_call("evacuate.done", OperationKind.EVACUATE)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    leased, instance = operation.leased, _arriving(operation)
    if instance is None or instance.node_id is None:
        raise FencedOff
    state = InstanceState.RUNNING if instance.lost_from in STARTED_AGAIN else InstanceState.STOPPED
    arrived = InstanceChange(
        uuid=instance.uuid, states={InstanceState.LOST}, to_state=state, node_id=leased.node_id, guest=facts_of(guest)
    )
    # While this clean-up is open, the domain comparison of the old node ignores the instance.
    set_aside = not _is_shared(operation)
    cleaning = evacuation.cleaning(operation.ctx.new_uuid(), instance, instance.node_id, set_aside=set_aside)
    event = operation.event("instance evacuated", "warning", previous_node=instance.node, **leased.params)
    plan = Plan(charge=SettleMove(instance.uuid), changes=(arrived,), operation=cleaning, events=(event,))
    return operation.settle(plan)


@operation_call("evacuate.abort", OperationKind.EVACUATE)
def abort(operation: HeldOperation, error: Text, *, has_begun: bool) -> WorkResult:
    if _arriving(operation) is None:
        raise FencedOff
    leased, (state, why) = operation.leased, operation.ending(error)
    cleaning = migration.cleaning(operation.ctx.new_uuid(), leased, leased.node_id) if has_begun else None
    operation.commit(Plan(charge=AbortMove(leased.instance_uuid, why), operation=cleaning), state, error=why)
    return WorkResult(state)
