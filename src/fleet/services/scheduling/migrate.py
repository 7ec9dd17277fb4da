"""Migrating an instance: a destination is chosen and held; then an operation moves the guest (`migration_work`)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import AbortMove, Plan, Written
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.migration import Node, Step
from fleet.ledger.records.operations import Cancelling, Ending, NewOperation
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind, Origin
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context
from fleet.services.instances.operation_requests import require_machine
from fleet.services.scheduling.destination import choose_destination
from fleet.services.scheduling.place import Candidate, Refusal

ATTEMPTS_MAX: Final = 10
"""Each of the three steps takes one, also when nothing fails."""
CANCELLED: Final = "cancelled"


@dataclass(frozen=True, slots=True)
class Migrating:
    """An accepted migration. A repeated request is answered with the one that is under way."""

    uuid: str
    state: str
    operation_id: str


def migrate_instance(
    ctx: Context, instance: InstanceView, node: str | None = None, *, by: str = ""
) -> Migrating | Refusal:
    """Begin to move an instance to the best other node, or to the one that an operator names.

    Raises:
        Conflict: its state, its GPUs or its node forbid it; the sentence says which.
    """
    require_machine(instance)
    with ctx.database.read() as conn:
        planned = [found for found in operations.unfinished(conn, instance.uuid) if found.kind is OperationKind.MIGRATE]
    if planned and node is None:
        return Migrating(instance.uuid, str(instance.state), planned[0].uuid)
    if instance.origin is Origin.ADOPTED:
        raise Conflict(
            "fleet does not manage the disks of an adopted guest; move it with virsh, and its charge follows"
        )
    if instance.request.get("gpus"):
        raise Conflict("the instance has GPUs, and they cannot move with it; create it anew on the other node")
    pinned = (instance.request.get("placement") or {}).get("node")
    if pinned and node is None:
        raise Conflict(
            f"the instance was asked for on node {pinned}; it only moves to a node that the admin names (--to)"
        )
    destinations = _destinations(ctx, instance, node)
    operation_id = ctx.new_uuid()

    def completed(on: Candidate, plan: Plan) -> Plan:
        migrate = NewOperation(
            operation_id,
            OperationKind.MIGRATE,
            instance.uuid,
            instance.namespace,
            on.node_id,
            step=Step.PREPARE,
            attempts_max=ATTEMPTS_MAX,
        )
        requested = Event("instance", instance.uuid, "instance migrate requested", {"operation": operation_id}, by=by)
        return replace(plan, operation=migrate, events=(requested, *plan.events))

    chosen = choose_destination(ctx, instance.uuid, node=node, destinations=destinations, completed=completed)
    if isinstance(chosen, Refusal):
        return chosen
    ctx.fault("api_after_migrate_commit_before_wake")
    ctx.wake(WakeUp(operation_id, chosen.node_id))
    return Migrating(instance.uuid, str(instance.state), operation_id)


def cancel_migration(ctx: Context, operation_id: str, *, by: str = "") -> None:
    """Ask a migration to end. Its guest stays, unless the copy finishes before the source's worker can abort it.

    Raises:
        Conflict: the guest has moved already, or the migration has ended.
    """
    found = operations.get(ctx.database, operation_id)
    told = {"operation": operation_id, "node": None if found is None else found.node}
    asked = Event("instance", found.instance_uuid if found else "", "migration cancel requested", told, by=by)
    plan = Plan(changes=(Cancelling(operation_id),), events=(asked,))
    if found is None or apply(ctx.database, [plan]) != [Written()]:
        raise Conflict("the migration cannot be cancelled any more: its guest has moved, or it has ended")
    # From now on it is not passed on: while the destination has it, the guest was not touched yet.
    operation = operations.get(ctx.database, operation_id) or found
    ends = migration.ends(ctx.database, operation.instance_uuid)
    if ends is not None and operation.node_id == ends.destination and operation.step == Step.CANCEL:
        cleaning = migration.cleaning(ctx.new_uuid(), operation, ends.destination)
        ended = Plan(
            charge=AbortMove(operation.instance_uuid, CANCELLED),
            changes=(Ending(operation_id, CANCELLED),),
            operation=cleaning,
        )
        # Outdated: a worker has the operation in hand, and will end it.
        if apply(ctx.database, [ended]) == [Written()]:
            ctx.wake(WakeUp(cleaning.uuid, ends.destination))
            return
    ctx.wake(WakeUp(operation_id, operation.node_id, operation.lease_number))


def _destinations(ctx: Context, instance: InstanceView, named: str | None) -> Sequence[str] | None:
    """Return the nodes that can take the guest, None: all can, or the named one can, as far as is known here.

    Raises:
        Conflict: guests cannot leave its node, or not arrive at the named one or at any other.
    """
    found = {node.name: node for node in migration.listing(ctx.database)}
    source = found.get(instance.node or "")
    if source is None:
        return None  # its state is refused with a better reason
    if source.landing is None:
        raise Conflict(_shut(ctx, source))
    if instance.origin is Origin.REBUILT and instance.image and not instance.image_id and not source.is_simulated:
        raise Conflict(
            f"image {instance.image} was not registered when the instance was restored, so it cannot migrate"
        )
    if named is not None:
        target = found.get(named)
        if target is not None and target.landing is None:
            raise Conflict(_shut(ctx, target))
        if target is not None and target.is_simulated is not source.is_simulated:
            raise Conflict(f"a guest cannot move between a real node and a simulated one: {source.name}, {named}")
    fit = [node.name for node in found.values() if node.landing and node.is_simulated is source.is_simulated]
    if named is None and fit == [source.name]:
        raise Conflict(f"there is no node that guests of {source.name} can move to")
    return None if len(fit) == len(found) else fit


def _shut(ctx: Context, node: Node) -> str:
    found = node_registry.get(ctx.database, node.name)
    reported = found and found.worker and found.worker.get("no_migration")
    why = reported or "no TLS certificate is known, because its worker has not reported one"
    return f"guests cannot migrate from or to node {node.name}: {why}"
