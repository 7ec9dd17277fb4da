"""Creating an instance: the request, the reports of its node, and the redirect to another node.

One plan writes its charge, row, decision and operation; then the node's worker is woken. If the process dies before the
wake-up, the sweeper wakes the operation.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, gpus, locked_neighbours
from fleet.ledger.plan import Outdated, Plan, RedirectCharge, ReleaseCharges, SettleCharge
from fleet.ledger.records import decisions, images, instance_names, instances, operations, waiting
from fleet.ledger.records.disk_snapshots import Reading
from fleet.ledger.records.events import Event
from fleet.ledger.records.idempotency import Keyed
from fleet.ledger.records.instances import InstanceChange, InstanceView, NewInstance
from fleet.ledger.records.operations import NewOperation, OperationChange
from fleet.model.affinity import DEPRECATED_EVENT
from fleet.model.descent import new_disk
from fleet.model.errors import FencedOff, NoSuch, StrategyUnavailable
from fleet.model.image import Image, ImageFormat
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.neighbour_rules import warnings_of
from fleet.model.node import WITHOUT_DRIVER
from fleet.model.operation import LeasedOperation, WorkResult
from fleet.model.request import InstanceRequest, PlacementRequest, image_needs, with_default_disk
from fleet.model.task import Task
from fleet.queue.jobs import WakeUp
from fleet.services.base.calls import Lane
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.disk_snapshots import catalogue, history
from fleet.services.operations import addresses
from fleet.services.operations.held_operation import (
    BEING_DELETED,
    CANCELLED,
    GONE,
    Definition,
    Details,
    HeldOperation,
    Text,
    creating_step,
    facts_of,
    operation_call,
)
from fleet.services.scheduling import misspellings, nothing_to_boot, placed_event, survival_proof
from fleet.services.scheduling.auto_spawn import request_node
from fleet.services.scheduling.place import Candidate, Placed, Placer, Planner, Refusal
from fleet.services.scheduling.redaction import refusal_summary
from fleet.services.scheduling.reschedule import original_request

EXTERNAL_SETTLES_SECONDS: Final = 300  # the caller's time to create the machine; earlier samples do not include it
NOT_MADE: Final = "fleet will not create the machine: its node has no worker"
AWAITS_WORKER: Final = "the create waits for the node's worker, which has never reported"

PLACEMENT_ATTEMPTS_MAX = 3
SOUND_MEMORY_MB: Final = 64  # QEMU starts any guest with this much, besides its kernel and initrd


# The request


@dataclass(frozen=True, slots=True)
class Created:
    uuid: str
    node: str  # empty for a pending instance
    decision_id: str
    operation_id: str  # empty for a pending instance, and for an external one, whose caller creates the machine
    state: str = InstanceState.CREATING
    warnings: tuple[str, ...] = ()

    def kept(self) -> dict[str, Any]:
        """Return the response to a retry. Earlier releases read it too, and know no warnings."""
        return {name: value for name, value in asdict(self).items() if name != "warnings"}


def replayed(ctx: Context, first: Mapping[str, Any]) -> Created:
    uuid = first["uuid"]
    breaks = locked_neighbours.recorded(ctx.database, uuid)
    recorded = (*survival_proof.recorded_warnings(ctx, uuid), *nothing_to_boot.recorded_warnings(ctx.database, uuid))
    return Created(**first, warnings=(*warnings_of(breaks), *recorded))


def create_instance(
    ctx: Context,
    namespace: str,
    request: InstanceRequest,
    retry_key: RetryKey | None = None,
    *,
    shakenfist_request: Mapping[str, Any] | None = None,
) -> Created | Refusal:
    """Place a new instance, or let it wait for capacity. A retry with the same key gets the first response."""

    def make(keyed: Keyed | None) -> Created | Refusal:
        completed, image = with_image(ctx, namespace, request)
        creation = Creation(ctx, namespace, completed, image, keyed, shakenfist_request=shakenfist_request)
        result = creation.place()
        return creation.wait(result) if isinstance(result, Refusal) else result

    return once(ctx.database, retry_key, make, lambda first: replayed(ctx, first))


def placement_request(
    namespace: str, request: InstanceRequest, image: Image | None, **further: Any
) -> PlacementRequest:
    """Return the placement request. It is stored with the decision, so keys and user data are left out."""
    return PlacementRequest.of(request, namespace, image_needs=image_needs(image), ssh_keys=[], user_data="", **further)


def image_of(ctx: Context, name: str) -> Image | None:
    return images.get(ctx.database, name) if name else None


def with_image(ctx: Context, namespace: str, request: InstanceRequest) -> tuple[InstanceRequest, Image | None]:
    """Return the request as it is stored, and the image that it names or that its snapshot came from."""
    if request.snapshot:
        return catalogue.completed_request(ctx.database, namespace, request)
    image = image_of(ctx, request.image)
    return with_default_disk(request, image), image


class Creation:
    """A new instance that has ids but no node yet.

    `pending` is the instance if it already waits for capacity. `further` adds fields to its placement request.
    """

    def __init__(
        self,
        ctx: Context,
        namespace: str,
        request: InstanceRequest,
        image: Image | None,
        keyed: Keyed | None,
        *,
        pending: InstanceView | None = None,
        shakenfist_request: Mapping[str, Any] | None = None,
        **further: Any,
    ) -> None:
        if not pending:
            ctx.error_limit.check(namespace)
            addresses.require_free(ctx.database, request)
        if request.unique_name:  # the ledger checks it under a lock, but a full fleet would refuse before that
            instance_names.require_free(ctx.database, namespace, request.name)
        self._ctx = ctx
        self._keyed = keyed
        self.uuid = pending.uuid if pending else ctx.new_uuid()
        self._revision = pending.revision if pending else None
        # Nodes never read the image of an external instance, so it may be removed.
        image_id = None if image is None or request.external else image.id
        self._instance = NewInstance(
            uuid=self.uuid,
            namespace=namespace,
            request=request,
            image_id=image_id,
            shakenfist_request=shakenfist_request,
            descent=new_disk(self.uuid, inherited=history.inherited_from(ctx.database, request.snapshot)),
        )
        self._operation_id = "" if request.external else ctx.new_uuid()
        placement = placement_request(namespace, request, image, **further)
        self.placer = Placer(ctx, placement, self.uuid, keeps_refusal=not pending)

    def plan(self, on: Candidate, **payload: Any) -> Plan:
        """Return the plan for one candidate. `payload` is added to the placement event."""
        request = self._instance.request
        namespace = self._instance.namespace
        work = {"external": True} if request.external else {"operation": self._operation_id}
        events = placed_event.of(self.uuid, on, request, placement_attempts=1, **work, **payload)
        affinity = request.affinity_spec
        if affinity is not None and affinity.deprecated:
            events = (Event("instance", self.uuid, DEPRECATED_EVENT, affinity.deprecation(), "warning"), *events)
        if nothing_to_boot.warnings(self.placer.request, on.attributes):
            events += (Event("instance", self.uuid, nothing_to_boot.EVENT, {"node": on.node}, "warning"),)
        charge = on.charge
        operation = None
        backend = on.attributes.backend
        if request.external:
            charge = replace(charge, settled=True, settles_in_seconds=EXTERNAL_SETTLES_SECONDS)
        else:
            operation = NewOperation(self._operation_id, OperationKind.CREATE, self.uuid, namespace, on.node_id)
            if backend in WITHOUT_DRIVER or on.attributes.awaits_worker():
                message = NOT_MADE if backend in WITHOUT_DRIVER else AWAITS_WORKER
                events += (Event("instance", self.uuid, message, {"node": on.node, "backend": backend}, "warning"),)
        return Plan(
            charge=charge,
            guards=on.guards,
            key=None if self._keyed is None else (self._keyed, self._response(on.node, on.decision.id).kept()),
            instance=self._instance,
            operation=operation,
            disk_snapshot=Reading(request.snapshot) if request.snapshot else None,
            decision=on.decision,
            events=events,
            fault="api_after_node_guard_before_commit",
        )

    def place(self, make_plan: Planner | None = None) -> Created | Refusal:
        self._ctx.fault("api_before_decide")
        placed = self.placer.place(make_plan or self.plan)
        if isinstance(placed, Outdated):
            raise NoSuch("snapshot" if placed.what == "snapshot" else "namespace")  # it has just been deleted
        if isinstance(placed, Refusal):
            placed_event.log_refused(self.uuid, self._instance.namespace, placed)
            if placed.code == "out_of_capacity" and not self._instance.request.make_room:
                request_node(self._ctx, self.placer.request, self.placer.view.snapshot.frame)
            return replace(placed, extra={**placed.extra, "instance_uuid": self.uuid})
        return self.finish(placed)

    def wait(self, refusal: Refusal, task: Task | None = None) -> Created | Refusal:
        """Store the instance as pending if it asks to wait, or if a task makes room. `wait_queue` retries it."""
        can_help = refusal.transient and refusal.code in {"out_of_capacity", "placement_busy"}
        if not (task or (can_help and self._instance.request.wait_for_capacity_seconds)):
            return refusal
        response = Created(self.uuid, "", refusal.decision_id or "", "", InstanceState.PENDING)
        waiting.enqueue(
            self._ctx.database,
            self._instance,
            reason=refusal_summary(refusal),
            decision_id=refusal.decision_id,
            limit=self._ctx.configuration().pending_instances_max,
            key=(self._keyed and replace(self._keyed, status=202), response.kept()),
            task=task,
        )
        self._ctx.fault("api_after_wait_commit")
        return response

    def retry(self) -> Refusal | None:
        """Place a pending instance. None: it no longer waits, or was updated meanwhile."""

        def plan(on: Candidate) -> Plan:
            placed = InstanceChange(
                uuid=self.uuid,
                states={InstanceState.PENDING},
                revision=self._revision,
                to_state=InstanceState.CREATING if self._operation_id else InstanceState.RUNNING,
                node_id=on.node_id,
                decision_id=on.decision.id,
            )
            new = self.plan(on, waited=True)
            # If its snapshot is gone, the worker fails the create and says so.
            new = replace(new, disk_snapshot=None)
            return replace(new, instance=None, changes=(placed,), fault="reconciler_before_pending_commit")

        result = self.placer.place(plan)
        if isinstance(result, Placed) and self._operation_id:
            self._ctx.fault("reconciler_after_pending_commit_before_wake")
            self._ctx.wake(WakeUp(self._operation_id, result.node_id))
        return result if isinstance(result, Refusal) else None

    def finish(self, placed: Placed) -> Created:
        self._ctx.fault("api_after_commit_before_wake")
        if self._operation_id:
            self._ctx.wake(WakeUp(self._operation_id, placed.node_id))
        nodes = self.placer.view.snapshot.frame.nodes
        warnings = placed.warnings + misspellings.image_warnings(self._ctx, self.placer.request, nodes)
        if placed.node_id in nodes.by_id:
            warnings += nothing_to_boot.warnings(self.placer.request, nodes.attributes[nodes.by_id[placed.node_id]])
        return replace(self._response(placed.node, placed.decision_id), warnings=warnings)

    def _response(self, node: str, decision_id: str) -> Created:
        state = InstanceState.CREATING if self._operation_id else InstanceState.RUNNING
        return Created(self.uuid, node, decision_id, self._operation_id, state)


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
        apply(db, [Plan(changes=(operation.change(states={InstanceState.ERROR}, to_state=InstanceState.CREATING),))])
    operation.scope.require(instance.node_id)
    held = gpus.held_by(db, uuid, node_id) if instance.request.get("gpus") else {}
    # A definition with a problem makes the worker check for a domain, and then give up.
    is_cancelled = operation.leased.cancel_requested_at is not None
    definition = operation.definition_from(instance, instance.request.get("snapshot"))
    return CreateJob(
        definition=Definition(None, CANCELLED) if is_cancelled else definition,
        pinned=instance.is_on_pin,
        overhead_mb=operation.ctx.configuration().instance_overhead_mb,
        missing_gpus=[gpu for gpu, unit in held.items() if unit.missing],
    )


@operation_call("create.decline", OperationKind.CREATE, lane=Lane.SLOW)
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
def count_failure(operation: HeldOperation, error: Text, *, by_node: bool = False) -> None:
    """`by_node`: the worker has ruled out the request as the cause. Older workers report every failure, without it."""
    if not by_node and _may_fail_anywhere(operation):
        return
    if operations.note_failure(operation.db, operation.leased):
        _count_failure(operation, error)


def _may_fail_anywhere(operation: HeldOperation) -> bool:
    """Whether the request has something that can fail a create on a sound node."""
    instance = operation.instance()
    spec = operation.definition(instance).spec if instance else None
    if spec is None or spec.gpu_profile or spec.request.get("max_memory_mb") or spec.request.get("max_cpus"):
        return True
    if spec.boot is None:
        return spec.memory_mb < SOUND_MEMORY_MB
    has_other_server = any(file.url for file in spec.boot.files)
    loaded_bytes = sum(file.size_bytes for file in spec.boot.files) if spec.boot.format is ImageFormat.KERNEL else 0
    return has_other_server or spec.memory_mb < SOUND_MEMORY_MB + loaded_bytes // 2**20


def _count_failure(operation: HeldOperation, error: str) -> None:
    ctx = operation.ctx
    leased = operation.leased
    ctx.failing.failed(leased.node_id, leased.node or "", error, ctx.configuration().node_failures_cordon)


@operation_call("create.done", OperationKind.CREATE)
def done(operation: HeldOperation, guest: GuestInfo | None, *, after_error: bool = False) -> WorkResult:
    operation.require_charge()
    uuid = operation.instance_uuid
    before = {InstanceState.CREATING, InstanceState.ERROR}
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
    state, error = operation.ending(error)
    change = operation.change(states={InstanceState.CREATING}, to_state=InstanceState.ERROR, error=error)
    release = ReleaseCharges(leased.instance_uuid, {"operation": leased.uuid}) if is_absent else None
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
        events = placed_event.of(uuid, to, held[0], placement_attempts=attempts, **why, operation=leased.uuid)
        return Plan(charge=charge, guards=to.guards, changes=changes, decision=to.decision, events=events)

    tried = decisions.placed_on(ctx.database, instance.uuid) | {leased.node_id}
    try:
        placed = Placer(ctx, PlacementRequest.model_validate(body), instance.uuid, tried, held[0]).place(make_plan)
    except StrategyUnavailable as missing:  # a package that this machine lacks must not fail the create
        placed = Refusal(missing.code, missing.detail)
    if isinstance(placed, Refusal):
        placed_event.record_refused(ctx.database, instance.uuid, placed, **why)
        return None
    # Outdated: it was deleted or updated, or another worker has its operation now.
    if isinstance(placed, Outdated) or placed.node_id == leased.node_id:
        return None
    ctx.fault("worker_after_redirect")
    ctx.wake(WakeUp(leased.uuid, placed.node_id, leased.number))
    return placed.node
