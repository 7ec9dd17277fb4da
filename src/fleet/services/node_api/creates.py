"""The ledger's side of creates and forks."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.apply import apply
from fleet.ledger.capacity import gpus
from fleet.ledger.plan import Plan, ReleaseCharges, SettleCharge
from fleet.ledger.records import forks, instances, operations
from fleet.ledger.records.instances import InstanceChange
from fleet.model.errors import FencedOff
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.services.node_api.calls import Lane
from fleet.services.node_api.leases import (
    BEING_DELETED,
    GONE,
    Definition,
    HeldOperation,
    Text,
    WorkResult,
    creating_step,
    facts_of,
    operation_call,
)
from fleet.services.scheduling.fork import failed_fork
from fleet.services.scheduling.redirect import redirect

COPIES_MAX: Final = 2  # concurrent forks on one node; its worker needs slots for other operations too


@dataclass(frozen=True, slots=True)
class CreateJob:
    definition: Definition
    pinned: bool
    overhead_mb: int
    missing_gpus: list[str]


@operation_call("create.begin", OperationKind.CREATE)
def begin(operation: HeldOperation) -> CreateJob | WorkResult:
    db, uuid, node_id = operation.db, operation.instance_uuid, operation.leased.node_id
    instance = operation.instance()
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if instance.state is InstanceState.ERROR:  # an operator retries a failed create
        if operations.charged_node(db, uuid) != node_id:
            return operation.end(OperationState.FAILED, "its charge was given back; create a new instance")
        apply(db, [Plan(changes=(operation.change(states={InstanceState.ERROR}, to_state=InstanceState.CREATING),))])
    operation.scope.require(instance.node_id)
    held = gpus.held_by(db, uuid, node_id) if instance.request.get("gpus") else {}
    return CreateJob(
        operation.definition(instance),
        pinned=bool(instance.pin),
        overhead_mb=operation.ctx.configuration().instance_overhead_mb,
        missing_gpus=[gpu for gpu, unit in held.items() if unit.missing],
    )


@operation_call("create.decline", OperationKind.CREATE, lane=Lane.SLOW)
def decline(operation: HeldOperation, reason: Text, preflight: Mapping[str, Any] | None = None) -> bool:
    """Let the scheduler choose another node. False: the create stays. `preflight` has the figures of a failed check."""
    operation.require_charge()
    instance, leased = operation.instance(), operation.leased
    if instance is None or instance.pin:
        return False
    # A delayed copy of this call must not take the create away after the worker has gone on with it.
    unless_step = None if preflight is None else creating_step(leased)
    if redirect(operation.ctx, leased, reason, preflight, unless_step) is None:
        return False
    if preflight and "error" in preflight:
        _count_failure(operation, str(preflight["error"]))
    return True


@operation_call("create.count_failure", OperationKind.CREATE)
def count_failure(operation: HeldOperation, error: Text) -> None:
    if operations.note_failure(operation.db, operation.leased):
        _count_failure(operation, error)


def _count_failure(operation: HeldOperation, error: str) -> None:
    ctx, leased = operation.ctx, operation.leased
    ctx.failing.failed(leased.node_id, leased.node or "", error, ctx.configuration().node_failures_cordon)


@operation_call("create.done", OperationKind.CREATE)
def done(operation: HeldOperation, guest: GuestInfo | None, *, after_error: bool = False) -> WorkResult:
    operation.require_charge()
    uuid, before = operation.instance_uuid, {InstanceState.CREATING, InstanceState.ERROR}
    running = InstanceChange(uuid=uuid, states=before, to_state=InstanceState.RUNNING, guest=facts_of(guest))
    event = operation.event("instance created", attempts=operation.leased.attempts)
    try:
        operation.settle(Plan(charge=SettleCharge(uuid), changes=(running,), events=(event,)))
    except FencedOff:  # if the instance is being deleted, the operation can still end
        operation.settle(Plan(charge=SettleCharge(uuid)))
    if not after_error:
        operation.ctx.failing.worked(operation.leased.node_id)
    return WorkResult.DONE


@operation_call("create.failed", OperationKind.CREATE)
def failed(operation: HeldOperation, error: Text, *, is_absent: bool) -> WorkResult:
    """Release the charge only if the node has proved that the domain is absent."""
    operation.require_charge()
    leased = operation.leased
    change = operation.change(states={InstanceState.CREATING}, to_state=InstanceState.ERROR, error=error)
    release = ReleaseCharges(leased.instance_uuid, {"operation": leased.uuid}) if is_absent else None
    note = "released" if release else "kept until the node proves that no domain is there"
    event = operation.event("instance create failed", "error", attempts=leased.attempts, error=error, charge=note)
    operation.commit(Plan(charge=release, changes=(change,), events=(event,)), OperationState.FAILED, error=error)
    return WorkResult.FAILED


@operation_call("fork.begin", OperationKind.FORK)
def begin_fork(operation: HeldOperation) -> Definition | WorkResult:
    """A definition with a problem makes the worker undo the fork."""
    instance, leased = operation.instance(), operation.leased
    if instance is None or instance.state not in {InstanceState.CREATING, InstanceState.DELETING}:
        return operation.end(OperationState.FAILED, "its charge was given back; fork the source again")
    operation.scope.require(instance.node_id)
    if interruption := operation.interruption():
        return Definition(None, interruption.reason)
    if leased.attempts > leased.attempts_max:
        return Definition(None, f"{leased.attempts_max} attempts ended without an answer")
    if forks.is_source_busy(operation.db, leased.params["source"], before=leased.uuid):
        return operation.wait("waits for another operation on its source")
    if forks.copying(operation.db, before=leased.uuid) >= COPIES_MAX:
        return operation.wait("waits for other forks on its node")
    source = instances.get(operation.db, leased.params["source"])
    if source and (size := source.sizes.current.disk_gb) > instance.disk_gb:  # a resize overtook the request
        return Definition(None, f"the source's disk grew from {instance.disk_gb} to {size} GiB; fork it again")
    return operation.definition(instance, machine=leased.params["machine"])


@operation_call("fork.done", OperationKind.FORK)
def forked(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    leased = operation.leased
    running = operation.change(states={InstanceState.CREATING}, to_state=InstanceState.RUNNING, guest=facts_of(guest))
    event = operation.event("instance forked", forked_from=leased.params["source"], attempts=leased.attempts)
    return operation.settle(Plan(charge=SettleCharge(leased.instance_uuid), changes=(running,), events=(event,)))


@operation_call("fork.undone", OperationKind.FORK)
def fork_undone(operation: HeldOperation, error: Text) -> WorkResult:
    operation.require_charge()
    state, why = operation.ending(error)
    return operation.end(state, why, failed_fork(operation.instance_uuid, operation.leased.uuid, why))
