"""Start, stop and reboot: the request, and the reports of the node."""

from dataclasses import dataclass, replace
from typing import Final

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import Ending, NewOperation
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operation import FORCED, WorkResult
from fleet.model.sizes import GuestSizes
from fleet.services.base.context import Context
from fleet.services.operations.held_operation import BEING_DELETED, GONE, HeldOperation, Text, facts_of, operation_call
from fleet.services.operations.submit import (
    CONTENDED,
    HAS_GUEST,
    TRIES_MAX,
    AcceptedRequest,
    own_instance,
    require_machine,
    submit,
)

POWERED: Final = frozenset({InstanceState.RUNNING, InstanceState.STOPPED})
RESULTS: Final = {
    OperationKind.START: (InstanceState.RUNNING, "instance started"),
    OperationKind.STOP: (InstanceState.STOPPED, "instance stopped"),
    OperationKind.REBOOT: (InstanceState.RUNNING, "instance rebooted"),
}
_POWER_KINDS: Final = frozenset(map(OperationKind, ("create", "fork", "start", "reboot", "stop", "sleep")))


@dataclass(frozen=True, slots=True)
class PowerJob:
    sleeping: bool
    sizes: GuestSizes | None  # None: the guest has the size of its charge


@operation_call("power.begin", *RESULTS)
def begin(operation: HeldOperation) -> PowerJob | WorkResult:
    is_blocked = operation.is_blocked()
    instance = operation.instance()  # read second, to see the result of an operation that has just ended
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if is_blocked:
        return operation.wait()
    if instance.state not in POWERED or instance.node_id is None:
        return operation.end(OperationState.FAILED, f"its instance is in state {instance.state}")
    if instance.node_id != operation.leased.node_id:
        return operation.hand_over(instance.node_id)
    return PowerJob(instance.sleeping, instance.sizes if instance.next_size else None)


@operation_call("power.done", *RESULTS)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    state, message = RESULTS[operation.leased.kind]
    change = operation.change(states=POWERED, to_state=state, guest=facts_of(guest))
    event = operation.event(message, attempts=operation.leased.attempts)
    return operation.settle(Plan(changes=(change,), events=(event,)))


@operation_call("power.failed", *RESULTS)
def failed(operation: HeldOperation, error: Text, *, still_asleep: bool = False) -> WorkResult:
    operation.require_charge()
    if still_asleep or operation.leased.kind is OperationKind.REBOOT:
        return operation.end(OperationState.FAILED, error)
    change = operation.change(error=error)
    if operation.leased.kind is OperationKind.START:
        change = replace(change, states=POWERED, to_state=InstanceState.STOPPED)
    return operation.end(OperationState.FAILED, error, Plan(changes=(change,)))


def change_power(
    ctx: Context, uuid: str, namespace: str | None, kind: OperationKind, *, force: bool = False, by: str = ""
) -> AcceptedRequest:
    """Queue a start, stop or reboot behind the instance's other operations. A forced stop overtakes a normal one."""
    for _ in range(TRIES_MAX):
        with ctx.database.read() as conn:
            planned = operations.unfinished(conn, uuid)
        found = own_instance(ctx.database, uuid, namespace)  # read second, to see the result of a finished operation
        require_machine(found)
        if found.state not in HAS_GUEST or found.node_id is None:
            raise Conflict(f"the instance is in state {found.state}; it cannot {kind} now", state=str(found.state))
        last = next((one for one in reversed(planned) if one.kind in _POWER_KINDS), None)
        ends_stopped = last.kind is OperationKind.STOP if last else found.shown_state == InstanceState.STOPPED
        ends_asleep = last.kind is OperationKind.SLEEP if last else found.sleeping
        if kind is OperationKind.REBOOT and ends_stopped:
            raise Conflict("the instance is stopped; start it instead", state=str(InstanceState.STOPPED))
        redundant_kind = OperationKind.STOP if ends_stopped else OperationKind.START
        overtaken = []
        if force and last and ends_stopped and not last.forced:
            overtaken = [Ending(last.uuid, "a forced stop was asked for", overtakes=True)]
        elif (kind is redundant_kind and not ends_asleep) or (last and last.kind is kind):
            return AcceptedRequest(uuid, found.shown_state, last.uuid if last else None)
        step, known = FORCED if force else "", [one.uuid for one in planned]
        operation = NewOperation(ctx.new_uuid(), kind, uuid, found.namespace, found.node_id, step, known=known)
        payload = {"operation": operation.uuid, "force": force}
        event = Event("instance", uuid, f"instance {kind} requested", payload, by=by)
        unchanged = InstanceChange(uuid=uuid, states={found.state}, on_node=found.node_id)
        plan = Plan(changes=(unchanged, *overtaken), operation=operation, events=(event,))
        if submit(ctx, plan, "api_after_power_commit_before_wake"):
            return AcceptedRequest(uuid, found.shown_state, operation.uuid)
    raise Conflict(CONTENDED)
