"""Resizing an instance: the reports of its node, which release what shrinks. `resize_requests.py` begins it.

A worker reads the instance's version (the time of its last change), then the domain's sizes. The ledger stores them
only if the version is still the same.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from fleet.ledger.capacity import guest_sizes
from fleet.ledger.nodes import node_registry, supplies
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.access.actor import FLEET
from fleet.model.disks import DEFAULT_POOL
from fleet.model.errors import Forbidden
from fleet.model.input_errors import invalid
from fleet.model.instances.sizes import GuestSizes, Size, applies, larger, smaller
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import Interruption, OperationView, WorkResult
from fleet.model.operations.operation_params import ResizeParams
from fleet.model.request import CPUS_MAX
from fleet.model.storage import storage_pools
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.operations.boot.hardware import BootSpec, boot_spec_of
from fleet.services.operations.engine import stalls
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    Text,
    current_kind,
    operation_call,
)
from fleet.services.operations.node import guests
from fleet.services.operations.power import power
from fleet.services.scheduling.reschedule import SIZE_BOUNDS

KINDS: Final = (OperationKind.RESIZE, OperationKind.MIGRATE)


@dataclass(frozen=True, slots=True)
class ResizeJob:
    running: bool
    problem: str | None  # why the worker must leave the domain as it is
    boot_spec: BootSpec | None = None


def _target(operation: HeldOperation) -> Size:
    if current_kind(operation.leased) is not OperationKind.RESIZE:
        raise Forbidden("the migration has no resize to do now")
    return ResizeParams.of(operation.leased.params).size


@operation_call("resize.begin", *KINDS)
def begin(operation: HeldOperation) -> ResizeJob | WorkResult:
    target = _target(operation)
    instance = operation.instance()
    problem = None
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if interruption := operation.interruption():
        problem = interruption.reason
    elif operation.is_blocked():
        may_give_way = not operation.leased.refits and stalls.precedes_forced_stop(operation)
        if may_give_way and stalls.has_stalled_fork(operation.db, instance.uuid):
            return end_unreported(operation, Interruption(OperationState.CANCELLED, stalls.FORCED_STOP))
        return operation.wait_while(operation.is_blocked)
    elif larger(instance.size, target) != instance.size:
        problem = "an earlier attempt failed and released the new size"
    return ResizeJob(instance.state is InstanceState.RUNNING, problem, boot_spec_of(operation, instance))


@operation_call("resize.version", *KINDS)
def version(operation: HeldOperation) -> int:
    instance = operation.instance()
    return instance.updated_at_us if instance else 0


@operation_call("resize.done", *KINDS)
def done(operation: HeldOperation, as_of_us: int, sizes: GuestSizes, error: Text | None) -> WorkResult | None:
    """Store the domain's sizes and end the operation. None: the instance has changed, so read again."""
    target = _target(operation)
    instance = operation.instance()
    if instance is None or instance.updated_at_us != as_of_us or not record_sizes(operation.scope, instance, sizes):
        return None
    if error is not None and operation.leased.refits:
        return operation.end(*operation.ending(f"{error}; the guest gets its new hardware at its next start"))
    if error is not None and sizes.target != target:  # otherwise an earlier attempt has done the work
        state, why = operation.ending(error)
        return operation.end(state, why)
    when = applies(sizes, running=instance.state is InstanceState.RUNNING)
    message = "instance resized live" if when == "live" else "instance resized for its next start"
    return operation.settle(Plan(events=(operation.event(message, applies=when, **sizes.as_json()),)))


@operation_call("resize.failed", *KINDS)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    _target(operation)
    return end_unreported(operation, Interruption(OperationState.FAILED, error))


def end_unreported(operation: HeldOperation, ending: Interruption) -> WorkResult:
    """End a resize whose domain cannot be read. The larger charge stays until the guest watcher has read it."""
    instance = operation.instance()
    next_size = unreported_sizes(instance, operation.unfinished()) if instance else None
    kept = InstanceChange(uuid=operation.instance_uuid, next_size=next_size, optional=True)
    return operation.end(*ending, Plan(changes=(kept,)))


def unreported_sizes(instance: InstanceView, ended: Sequence[OperationView]) -> dict[str, Any] | None:
    """Return `next_size` for an instance whose operations end without a report. None: it stays as it is.

    An increase that a resize was to withdraw may still be in the domain, so it stays pending, as it stays charged.
    """
    resize = next((operation for operation in ended if operation.resizes), None)
    if resize is None or not instance.next_size:
        return None
    current, target = instance.sizes
    earlier_target = smaller(ResizeParams.of(resize.params).before.target, instance.size)
    amounts = zip(current, target, earlier_target, strict=True)
    kept = Size(*(earlier if earlier > max(now, wanted) else wanted for now, wanted, earlier in amounts))
    return GuestSizes(current, kept).as_json()


@node_call("sizes.version")
def version_to_follow(scope: NodeScope, node_id: int, uuid: Id, during: str, *, has_grown: bool) -> int | None:
    """None: the ledger needs no sizes of this guest now."""
    instance = _followed(scope, node_id, uuid, during)
    if instance is None:
        return None
    return instance.updated_at_us if instance.next_size or (has_grown and not instance.has_cores_or_pages) else None


@node_call("sizes.report")
def follow(scope: NodeScope, node_id: int, uuid: Id, during: str, as_of_us: int, sizes: GuestSizes) -> bool:
    """False: the instance has changed, so read again."""
    instance = _followed(scope, node_id, uuid, during)
    if instance is None or instance.updated_at_us != as_of_us:
        return False
    chargeable = guest_sizes.chargeable(instance, sizes)
    if sizes != chargeable:  # a refit has not reached the domain yet, so there is nothing to announce
        return record_sizes(scope, instance, chargeable)
    if sizes.is_pending and sizes == instance.sizes and sizes.charged == instance.size:
        return True
    payload = {"node": instance.node, **sizes.current._asdict()}
    events = []
    if sizes.current.memory_mb > instance.memory_mb:
        events.append(Event("instance", uuid, "guest took memory back", payload, "warning", by=FLEET))
    elif instance.sizes.is_pending and not sizes.is_pending:
        events.append(Event("instance", uuid, "pending resize ended", payload, by=FLEET))
    return record_sizes(scope, instance, sizes, *events)


def _followed(scope: NodeScope, node_id: int, uuid: str, during: str) -> InstanceView | None:
    """`during` is the caller's start, stop or reboot. Any other operation in progress updates the sizes itself."""
    instance = guests.on_node(scope, node_id, uuid)
    queue = operations.unfinished(scope.db, uuid) if instance else []
    if queue and not (queue[0].uuid == during and queue[0].kind in power.RESULTS):
        return None
    return instance


def record_sizes(scope: NodeScope, instance: InstanceView, sizes: GuestSizes, *events: Event) -> bool:
    require_plausible(scope, instance, sizes)
    return guest_sizes.record(scope.db, instance, sizes, *events)


def require_plausible(scope: NodeScope, instance: InstanceView, sizes: GuestSizes) -> None:
    scope.require(instance.node_id)
    if scope.node:  # the sizes pass no guard, and they also count against the tenant's claim and the cluster
        node = node_registry.get(scope.db, scope.node)
        limits = {name: getattr(node.row.limits, name) if node and node.row else 0 for name in Size._fields}
        if node and instance.pool != DEFAULT_POOL:
            offered = supplies.of_nodes(scope.db, [node.node_id]).get(node.node_id, ())
            resource = storage_pools.resource_name(instance.pool)
            limits["disk_gb"] = sum(supply.total for supply in offered if supply.name == resource)
        known = larger(instance.size, instance.sizes.current)
        for name, before, charged, *reported in zip(Size._fields, known, sizes.charged, *sizes, strict=True):
            limit = limits[name]
            if min(reported) < 0 or max(reported) > max(before, CPUS_MAX if limit is None else limit):
                raise invalid(name, "is negative or larger than the whole node")
            least, most = SIZE_BOUNDS[name]
            if not least <= charged <= most:  # a drain or an evacuation could not place such an instance
                raise invalid(name, f"must be {least} to {most}")
