"""Creating an instance: the request, the reports of its node, and the redirect to another node.

One plan writes its charge, row, decision and operation; then the node's worker is woken. If the process dies before the
wake-up, the sweeper wakes the operation.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fleet.ledger import takeovers
from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, gpus
from fleet.ledger.plan import Outdated, Plan, RedirectCharge, ReleaseCharges, SettleCharge
from fleet.ledger.records import images, instances, operations
from fleet.ledger.records.history import decisions
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import OperationChange
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.access.actor import Actor
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import OperationLeaseLost, StrategyUnavailable
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import LeasedOperation, WorkResult
from fleet.model.operations.operation_params import CreateParams
from fleet.model.request import InstanceRequest, PlacementRequest
from fleet.model.tasks.maintenance import NODE_IN_MAINTENANCE
from fleet.queue.jobs import WakeUp
from fleet.services.base import address_notices
from fleet.services.base.calls import NodeCallLane
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.operations.boot import boot_settings, second_copies
from fleet.services.operations.creation import joining, wait_queue
from fleet.services.operations.creation.new_instance import Created, place_new, prepare, replayed, with_image
from fleet.services.operations.engine.definition import Definition, definition_from
from fleet.services.operations.engine.guest_facts import facts_of, with_missing_tpm
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    CANCELLED,
    GONE,
    Details,
    HeldOperation,
    Text,
    creating_step,
    operation_call,
)
from fleet.services.scheduling import placed_event
from fleet.services.scheduling.decided import Applicant, Candidate
from fleet.services.scheduling.place import Refusal, place
from fleet.services.scheduling.reschedule import original_request

PLACEMENT_ATTEMPTS_MAX = 3


# The request


def create_instance(
    ctx: Context,
    namespace: str,
    request: InstanceRequest,
    retry_key: RetryKey | None = None,
    *,
    by: Actor,
    shakenfist_request: Mapping[str, Any] | None = None,
) -> Created | Refusal:
    """Place a new instance, or let it wait for capacity. A retry with the same key gets the first response."""

    def make(keyed: Keyed | None) -> Created | Refusal:
        completed, image = with_image(ctx, namespace, request)
        new = prepare(ctx, namespace, completed, image, keyed, shakenfist_request=shakenfist_request, by=by)
        result = place_new(ctx, new)
        return wait_queue.join(ctx, new, result) if isinstance(result, Refusal) else result

    return once(ctx.database, retry_key, make, lambda first: replayed(ctx, first))


# The reports of the node


@dataclass(frozen=True, slots=True)
class CreateJob:
    definition: Definition
    pinned: bool
    overhead_mb: int
    missing_gpus: list[str]
    is_marked: bool = False  # `operation.begin` has done the preflight and `mark_creating`


@operation_call("create.begin", OperationKind.CREATE)
def begin(operation: HeldOperation) -> CreateJob | WorkResult:
    db = operation.db
    uuid = operation.instance_uuid
    node_id = operation.leased.node_id
    instance = operation.instance()
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if instance.state is InstanceState.ERROR:  # an operator retries a failed create
        if operations.charged_node(db, uuid) != node_id:
            return operation.end(OperationState.FAILED, "its charge was given back; create a new instance")
        if maintenance_guests.must_stay_off(db, uuid, instance.node):
            return operation.end(OperationState.FAILED, NODE_IN_MAINTENANCE)
        apply(db, [Plan(changes=(operation.change(states={InstanceState.ERROR}, to_state=InstanceState.CREATING),))])
    operation.scope.require(instance.node_id)
    is_cancelled = operation.leased.cancel_requested_at is not None
    if operation.leased.is_late_create and not is_cancelled:
        objection = second_copies.objection_to_boot(db, instance, starts=False)
        if objection is not None and not objection.is_final:  # the worker's safeguard refuses a rival, and follows it
            return second_copies.wait(operation, objection.reason)
    held = gpus.held_by(db, uuid, node_id) if instance.request.get("gpus") else {}
    instance = boot_settings.renew(operation, instance)
    address_notices.announce(operation.ctx, instance.request)
    # A definition with a problem makes the worker check for a domain, and then give up.
    starts = not instance.request.get("stopped")
    definition = definition_from(operation, instance, instance.request.get("snapshot"), starts=starts)
    held_off = takeovers.why_held_off(db, instance) if starts else None
    problem = held_off or joining.why_closed(operation.ctx, instance)
    if problem is not None:
        definition = Definition(None, problem)
    return CreateJob(
        definition=Definition(None, CANCELLED) if is_cancelled else definition,
        pinned=instance.is_on_pin,
        overhead_mb=operation.ctx.configuration().instance_overhead_mb,
        missing_gpus=[gpu for gpu, unit in held.items() if unit.missing],
    )


@operation_call("create.decline", OperationKind.CREATE, lane=NodeCallLane.SLOW)
def decline(operation: HeldOperation, reason: Text, preflight: Details | None = None) -> bool:
    """Let the scheduler choose another node. False: the create stays. `preflight` has the figures of a failed check."""
    operation.require_charge()
    leased = operation.leased
    instance = operation.instance()
    if instance is None or instance.is_on_pin:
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
    """The worker has ruled out the request as the cause."""
    if operations.note_failure(operation.db, operation.leased):
        _count_failure(operation, error)


def _count_failure(operation: HeldOperation, error: str) -> None:
    ctx = operation.ctx
    leased = operation.leased
    ctx.failing.failed(leased.node_id, leased.node or "", error, ctx.configuration().node_failures_cordon)


@operation_call("create.done", OperationKind.CREATE)
def done(operation: HeldOperation, guest: GuestInfo | None, *, after_error: bool = False) -> WorkResult:
    operation.require_charge()
    uuid = operation.instance_uuid
    before = {InstanceState.CREATING, InstanceState.ERROR}
    state = InstanceState.STOPPED if CreateParams.of(operation.leased.params).stopped else InstanceState.RUNNING
    created = InstanceChange(uuid=uuid, states=before, to_state=state, guest=facts_of(guest))
    created = with_missing_tpm(created, guest)
    event = operation.event("instance created", attempts=operation.leased.attempts)
    try:
        operation.settle(Plan(charge=SettleCharge(uuid), changes=(created,), events=(event,)))
    except OperationLeaseLost:  # if the instance is being deleted, the operation can still end
        operation.settle(Plan(charge=SettleCharge(uuid)))
    if not after_error:
        operation.ctx.failing.worked(operation.leased.node_id)
    return WorkResult.DONE


@operation_call("create.failed", OperationKind.CREATE)
def failed(operation: HeldOperation, error: Text, *, is_absent: bool) -> WorkResult:
    """Release the charge only if the node has proved that the domain is absent."""
    operation.require_charge()
    leased = operation.leased
    state, error = operation.ending(error)
    change = operation.change(states={InstanceState.CREATING}, to_state=InstanceState.ERROR, error=error)
    release = ReleaseCharges(leased.instance_uuid, {"operation": leased.uuid}, by=operation.by) if is_absent else None
    note = "released" if release else "kept until the node proves that no domain is there"
    event = operation.event("instance create failed", "error", attempts=leased.attempts, error=error, charge=note)
    operation.commit(Plan(charge=release, changes=(change,), events=(event,)), state, error=error)
    return WorkResult(state)


def redirect(
    ctx: Context,
    leased: LeasedOperation,
    reason: str,
    figures: Mapping[str, Any] | None = None,
    unless_step: str | None = None,
) -> str | None:
    """Place the instance on a node that it was never on. Return that node's name, or None if it stays.

    One plan moves the charge, the instance and the operation. It has no effect if the worker has lost its lease.
    """
    instance = instances.get(ctx.database, leased.instance_uuid)
    if instance is None or instance.placement_attempts >= PLACEMENT_ATTEMPTS_MAX:
        return None
    held = [charge.amounts for charge in charges.of_instance(ctx.database, instance.uuid) if charge.role == "primary"]
    if not held:
        return None
    ctx.configuration.follow_networks()
    # To the pipeline this is an ordinary create. `instance` keeps its own draft from counting as a neighbour.
    body = {**original_request(ctx, instance), "namespace": instance.namespace, "instance": instance.uuid}
    why: dict[str, Any] = {"previous_node": leased.node, "reason": reason}
    if figures:
        why["preflight"] = figures

    def make_plan(to: Candidate) -> Plan:
        uuid = instance.uuid
        attempts = instance.placement_attempts + 1
        counted = leased.attempts < leased.attempts_max  # the new node gets at least one attempt
        changes = (
            InstanceChange(
                uuid=uuid,
                states={InstanceState.CREATING},
                revision=instance.revision,
                node_id=to.node_id,
                decision_id=to.decision.id,
            ),
            OperationChange(
                leased=leased,
                state=OperationState.PENDING,
                node_id=to.node_id,
                step="",
                unless_step=unless_step,
                counted=counted,
            ),
        )
        charge = RedirectCharge.of(to.charge, from_node_id=leased.node_id, held=held[0])
        events = placed_event.of(
            uuid, to, charge.size, placement_attempts=attempts, by=leased.requested_by, **why, operation=leased.uuid
        )
        return Plan(charge=charge, guards=to.guards, changes=changes, decision=to.decision, events=events)

    applicant = Applicant(
        request=PlacementRequest.model_validate(body).with_cdroms(images.in_drives(ctx.database, instance.uuid)),
        instance_uuid=instance.uuid,
        decision_id=ctx.new_uuid(),
        excluded=decisions.placed_on(ctx.database, instance.uuid) | {leased.node_id},
        charged=held[0],
    )
    try:
        placed = place(ctx, applicant, make_plan)
    except StrategyUnavailable as missing:  # a package that this machine lacks must not fail the create
        placed = Refusal(missing.code, missing.detail)
    if isinstance(placed, Refusal):
        placed_event.record_refused(ctx.database, instance.uuid, placed, by=leased.requested_by, **why)
        return None
    # Outdated: it was deleted or updated, or another worker has its operation now.
    if isinstance(placed, Outdated) or placed.node_id == leased.node_id:
        return None
    ctx.fault("worker_after_redirect")
    ctx.wake(WakeUp(leased.uuid, placed.node_id, leased.number))
    return placed.node
