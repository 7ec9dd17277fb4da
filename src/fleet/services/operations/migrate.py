"""Starting and cancelling migrations. The workers of both nodes then move the guest."""

from base64 import b64encode
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.apply import apply
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import AbortMove, Plan, SettleMove, Written
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Ends, MigrationNode
from fleet.ledger.records.operations import Cancelling, Ending, NewOperation
from fleet.model.domain import MigrationEndpoint
from fleet.model.errors import Conflict, FencedOff, Forbidden
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState, Origin
from fleet.model.operation import LeasedOperation, MigrationStep, WorkResult
from fleet.model.task import PARALLEL
from fleet.queue.jobs import WakeUp
from fleet.services.base.calls import Lane, NodeScope, node_call
from fleet.services.base.context import Context
from fleet.services.operations.held_operation import Definition, HeldOperation, Id, Text, facts_of, operation_call
from fleet.services.operations.node_queries import take_console
from fleet.services.operations.submit import require_machine
from fleet.services.scheduling.place import Candidate, Refusal
from fleet.services.scheduling.reschedule import choose_destination

ATTEMPTS_MAX: Final = 10  # each of the three steps uses one, even without failures
CANCELLED: Final = "cancelled"

TURN_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True)
class Migrating:
    uuid: str
    state: str
    operation_id: str


def migrate_instance(
    ctx: Context, instance: InstanceView, node: str | None = None, *, by: str = ""
) -> Migrating | Refusal:
    """Begin a move to the named or the best other node. A repeated request returns the migration in progress."""
    with ctx.database.read() as conn:
        planned = [found for found in operations.unfinished(conn, instance.uuid) if found.kind is OperationKind.MIGRATE]
    if planned and node is None:
        return Migrating(instance.uuid, str(instance.state), planned[0].uuid)
    return begin_migration(ctx, instance, node, by=by)


def require_movable(instance: InstanceView, node: str | None = None) -> None:
    """Raise Conflict if the instance itself rules out a migration."""
    require_machine(instance)
    if instance.origin is Origin.ADOPTED:
        raise Conflict(
            "fleet does not manage the disks of an adopted guest; move it with virsh, and its charge follows"
        )
    if instance.request.get("gpus"):
        raise Conflict("the instance has GPUs, and they cannot move with it; create it again on the other node")
    if (pinned := instance.pin) and node is None:
        raise Conflict(f"the instance is pinned to node {pinned}; the admin must name the destination (migrate --to)")


def allowed_destinations(
    ctx: Context, instance: InstanceView, node: str | None, among: Sequence[str] | None
) -> Sequence[str] | None:
    """Return the nodes `among` the given ones that can receive the guest. None is any node."""
    require_movable(instance, node)
    able = _destinations(ctx, instance, node)
    if among is None or able is None:
        return able if among is None else among
    return sorted(set(among) & set(able))


def begin_migration(
    ctx: Context,
    instance: InstanceView,
    node: str | None = None,
    *,
    among: Sequence[str] | None = None,
    by: str = "",
    completed: Callable[[Candidate, Plan], Plan] = lambda _, plan: plan,
) -> Migrating | Refusal:
    """Reserve a destination and queue the migration. `completed` adds the caller's rows to the plan."""
    destinations = allowed_destinations(ctx, instance, node, among)
    operation_id = ctx.new_uuid()

    def with_operation(on: Candidate, plan: Plan) -> Plan:
        migrate = NewOperation(operation_id, OperationKind.MIGRATE, instance.uuid, instance.namespace, on.node_id)
        migrate = replace(migrate, step=MigrationStep.PREPARE, attempts_max=ATTEMPTS_MAX)
        requested = Event("instance", instance.uuid, "instance migrate requested", {"operation": operation_id}, by=by)
        return completed(on, replace(plan, operation=migrate, events=(requested, *plan.events)))

    chosen = choose_destination(ctx, instance.uuid, node=node, destinations=destinations, completed=with_operation)
    if isinstance(chosen, Refusal):
        return chosen
    ctx.fault("api_after_migrate_commit_before_wake")
    ctx.wake(WakeUp(operation_id, chosen.node_id))
    return Migrating(instance.uuid, str(instance.shown_state), operation_id)


def cancel_migration(ctx: Context, operation_id: str, *, by: str = "") -> None:
    """Request cancellation. The guest stays unless the copy finishes before the source's worker can abort it."""
    found = operations.get(ctx.database, operation_id)
    payload = {"operation": operation_id, "node": None if found is None else found.node}
    requested = Event("instance", found.instance_uuid if found else "", "migration cancel requested", payload, by=by)
    plan = Plan(changes=(Cancelling(operation_id),), events=(requested,))
    if found is None or apply(ctx.database, [plan]) != [Written()]:
        raise Conflict("the migration cannot be cancelled any more: its guest has moved, or it has ended")
    # The operation no longer changes nodes. If the destination still has it, the guest is untouched.
    operation = operations.get(ctx.database, operation_id) or found
    ends = migration.ends(ctx.database, operation.instance_uuid)
    if ends is not None and operation.node_id == ends.destination and operation.step == MigrationStep.CANCEL:
        cleaning = migration.cleaning(ctx.new_uuid(), operation, ends.destination)
        abort = AbortMove(operation.instance_uuid, CANCELLED)
        ended = Plan(charge=abort, changes=(Ending(operation_id, CANCELLED),), operation=cleaning)
        if apply(ctx.database, [ended]) == [Written()]:  # otherwise a worker holds the lease and will end it
            ctx.wake(WakeUp(cleaning.uuid, ends.destination))
            return
    ctx.wake(WakeUp(operation_id, operation.node_id, operation.lease_number))


def _destinations(ctx: Context, instance: InstanceView, named: str | None) -> Sequence[str] | None:
    """Return the nodes that can receive the guest, or None if all can. Raises Conflict if it cannot move."""
    found = {node.name: node for node in migration.listing(ctx.database)}
    source = found.get(instance.node or "")
    if source is None:
        return None  # `choose_destination` reports the instance's state
    if source.landing is None:
        raise Conflict(_cannot_migrate(ctx, source))
    if instance.origin is Origin.REBUILT and instance.image and not instance.image_id and not source.is_simulated:
        raise Conflict(
            f"image {instance.image} was not registered when the instance was restored, so it cannot migrate"
        )
    if target := found.get(named or ""):
        if target.landing is None:
            raise Conflict(_cannot_migrate(ctx, target))
        if target.is_simulated is not source.is_simulated:
            raise Conflict(f"a guest cannot move between a real node and a simulated one: {source.name}, {named}")
    fit = [node.name for node in found.values() if node.landing and node.is_simulated is source.is_simulated]
    if named is None and fit == [source.name]:
        raise Conflict(f"there is no node that guests of {source.name} can move to")
    return None if len(fit) == len(found) else fit


def _cannot_migrate(ctx: Context, node: MigrationNode) -> str:
    found = node_registry.get(ctx.database, node.name)
    reported = found and found.worker and found.worker.get("no_migration")
    why = reported or "no TLS certificate is known, because its worker has not reported one"
    return f"guests cannot migrate from or to node {node.name}: {why}"


@dataclass(frozen=True, slots=True)
class MigrationJob:
    step: MigrationStep
    running: bool
    sleeping: bool
    shared: bool  # both nodes use the same storage
    definition: Definition | None = None  # for PREPARE
    landing: MigrationEndpoint | None = None  # for COPY; None: the destination takes no guests


@dataclass(frozen=True, slots=True)
class ConsoleLog:
    content: str  # Base64
    next_offset: int


def _step(leased: LeasedOperation, ends: Ends) -> MigrationStep | None:
    """Return what the operation's node has to do. A cancel overwrites the stored step. None: it has no part."""
    if leased.step == MigrationStep.SETTLE:
        return MigrationStep.SETTLE if leased.node_id == ends.destination else None
    return {ends.source: MigrationStep.COPY, ends.destination: MigrationStep.PREPARE}.get(leased.node_id)


def _require_step(operation: HeldOperation, *steps: MigrationStep) -> Ends:
    ends = migration.ends(operation.db, operation.instance_uuid)
    if ends is None:
        raise FencedOff
    if _step(operation.leased, ends) not in steps:
        raise Forbidden("the migration is at another step")
    return ends


@operation_call("migrate.begin", OperationKind.MIGRATE)
def begin(operation: HeldOperation) -> MigrationJob | WorkResult:
    db, leased, uuid = operation.db, operation.leased, operation.instance_uuid
    ends, instance = migration.ends(db, uuid), operation.instance()
    if ends is None or instance is None or (step := _step(leased, ends)) is None:
        return operation.end(OperationState.FAILED, "its move has ended; migrate the instance again")
    shared = migration.sees_disk(db, uuid, ends.destination)
    job = MigrationJob(step, instance.state is not InstanceState.STOPPED, instance.sleeping, shared)
    if step is MigrationStep.SETTLE:
        return job
    if step is MigrationStep.COPY:
        parallel = leased.params.get("parallel", PARALLEL)
        if leased.step == MigrationStep.COPY and migration.sent_before(db, leased) >= parallel:
            return operation.wait("waits for other migrations from its node", TURN_SECONDS)
        landing = next((node.landing for node in migration.listing(db) if node.node_id == ends.destination), None)
        return replace(job, landing=landing)
    if leased.step == MigrationStep.CANCEL or operation.interruption():
        return operation.scope.call(abort, leased, CANCELLED, cancelled=True)
    if operation.is_blocked() or migration.is_cleaning(db, uuid, leased.node_id, copies=not shared):
        return operation.wait()
    if leased.attempts > leased.attempts_max:
        return operation.scope.call(abort, leased, f"{leased.attempts_max} attempts ended without an answer")
    return replace(job, definition=operation.definition(instance, disk_gb=instance.sizes.current.disk_gb))


@operation_call("migrate.prepared", OperationKind.MIGRATE)
def prepared(operation: HeldOperation) -> WorkResult:
    ends = _require_step(operation, MigrationStep.PREPARE)
    if operation.is_blocked():
        return operation.wait()
    try:
        return operation.hand_over(ends.source, step=MigrationStep.COPY, unless_step=MigrationStep.CANCEL)
    except FencedOff:
        if not operation.scope.call(is_cancelled, operation.leased.uuid):
            raise
    return operation.scope.call(abort, operation.leased, CANCELLED, cancelled=True)


@operation_call("migrate.sent", OperationKind.MIGRATE)
def sent(operation: HeldOperation) -> WorkResult:
    ends = _require_step(operation, MigrationStep.COPY)
    return operation.hand_over(ends.destination, step=MigrationStep.SETTLE)  # it is too late to cancel


@operation_call("migrate.console", OperationKind.MIGRATE, lane=Lane.SLOW)
def console(operation: HeldOperation) -> ConsoleLog:
    """Fetch the guest's log from the source, whose queue the destination cannot use."""
    part = take_console(operation.ctx, operation.instance_uuid, _require_step(operation, MigrationStep.SETTLE).source)
    return ConsoleLog(b64encode(part.content).decode(), part.next_offset)


@operation_call("migrate.arrived", OperationKind.MIGRATE)
def arrived(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    ends, instance = _require_step(operation, MigrationStep.SETTLE), operation.instance()
    assert instance is not None
    leased, uuid = operation.leased, instance.uuid
    pending = {**instance.sizes.as_json(), "target": leased.params["size"]} if leased.resizes else None
    plan = Plan(
        charge=SettleMove(uuid),
        changes=(InstanceChange(uuid=uuid, node_id=ends.destination, guest=facts_of(guest), next_size=pending),),
        operation=migration.cleaning(operation.ctx.new_uuid(), leased, ends.source),
        events=(operation.event("instance migrated", previous_node=instance.node),),
    )
    if not leased.resizes:
        return operation.settle(plan)
    operation.settle(plan, OperationState.PENDING)  # the operation continues on this node
    operation.ctx.wake(WakeUp(leased.uuid, ends.destination, leased.number))
    return WorkResult.REDIRECTED


@operation_call("migrate.missing", OperationKind.MIGRATE)
def missing(operation: HeldOperation) -> WorkResult:
    _require_step(operation, MigrationStep.SETTLE)
    uuid, why = operation.instance_uuid, "the guest is on neither node; its disks are kept on both"
    plan = Plan(charge=AbortMove(uuid, why), changes=(InstanceChange(uuid=uuid, error=why),))
    operation.commit(plan, OperationState.FAILED, error=why)
    return WorkResult.FAILED


@operation_call("migrate.abort", OperationKind.MIGRATE)
def abort(operation: HeldOperation, why: Text, *, cancelled: bool = False, occupied: bool = False) -> WorkResult:
    """End the move and clean the destination. The guest must be known to be on its source.

    An `occupied` destination had a domain before the move. It stays: if the ledger is outdated, it is the guest itself.
    """
    ends = _require_step(operation, MigrationStep.PREPARE, MigrationStep.COPY)
    state = OperationState.CANCELLED if cancelled else OperationState.FAILED
    if cancelled and (interruption := operation.interruption()):
        state, why = interruption
    cleaning = None if occupied else migration.cleaning(operation.ctx.new_uuid(), operation.leased, ends.destination)
    operation.commit(Plan(charge=AbortMove(operation.instance_uuid, why), operation=cleaning), state, error=why)
    operation.ctx.fault("worker_after_migration_given_up")
    if cleaning:
        operation.ctx.wake(WakeUp(cleaning.uuid, ends.destination))
    return WorkResult(state)


@node_call("migrate.is_cancelled")
def is_cancelled(scope: NodeScope, uuid: Id) -> bool:
    operation = operations.get(scope.db, uuid)
    if operation is None or not scope.allows(operation.node_id):
        return False
    return operation.step == MigrationStep.CANCEL or operations.interruption(scope.db, uuid) is not None
