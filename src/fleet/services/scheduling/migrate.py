"""Starting and cancelling migrations. The workers of both nodes then move the guest."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import AbortMove, Plan, Written
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.migration import MigrationNode, MigrationStep
from fleet.ledger.records.operations import Cancelling, Ending, NewOperation
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind, Origin
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context
from fleet.services.instances.operation_requests import require_machine
from fleet.services.scheduling.place import Candidate, Refusal
from fleet.services.scheduling.reschedule import choose_destination

ATTEMPTS_MAX: Final = 10  # each of the three steps uses one, even without failures
CANCELLED: Final = "cancelled"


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
