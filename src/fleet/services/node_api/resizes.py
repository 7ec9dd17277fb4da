"""The ledger's side of resizes.

A worker reads the instance's version (the time of its last change), then the domain's sizes. The ledger stores them
only if the version is still the same.
"""

from dataclasses import dataclass
from typing import Final

from fleet.ledger.capacity import guest_sizes
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Forbidden
from fleet.model.findings import invalid
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.request import CPUS_MAX
from fleet.model.sizes import GuestSizes, Size, applies, larger
from fleet.services.node_api import guests, power
from fleet.services.node_api.calls import NodeScope, node_call
from fleet.services.node_api.leases import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    Id,
    Text,
    WorkResult,
    current_kind,
    operation_call,
)
from fleet.services.scheduling.reschedule import SIZE_BOUNDS

KINDS: Final = (OperationKind.RESIZE, OperationKind.MIGRATE)


@dataclass(frozen=True, slots=True)
class ResizeJob:
    running: bool
    problem: str | None  # why the worker must leave the domain as it is


def _target(operation: HeldOperation) -> Size:
    if current_kind(operation.leased) is not OperationKind.RESIZE:
        raise Forbidden("the migration has no resize to do now")
    return Size(**operation.leased.params["size"])


@operation_call("resize.begin", *KINDS)
def begin(operation: HeldOperation) -> ResizeJob | WorkResult:
    target, instance, problem = _target(operation), operation.instance(), None
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if interruption := operation.interruption():
        problem = interruption.reason
    elif operation.is_blocked():
        return operation.wait()
    elif larger(instance.size, target) != instance.size:
        problem = "an earlier attempt failed and released the new size"
    return ResizeJob(instance.state is InstanceState.RUNNING, problem)


@operation_call("resize.version", *KINDS)
def version(operation: HeldOperation) -> int:
    instance = operation.instance()
    return instance.updated_at_us if instance else 0


@operation_call("resize.done", *KINDS)
def done(operation: HeldOperation, as_of_us: int, sizes: GuestSizes, error: Text | None) -> WorkResult | None:
    """Store the domain's sizes and end the operation. None: the instance has changed, so read again."""
    target, instance = _target(operation), operation.instance()
    if instance is None or instance.updated_at_us != as_of_us or not _record(operation.scope, instance, sizes):
        return None
    if error is not None and sizes.target != target:  # otherwise an earlier attempt has done the work
        state, why = operation.ending(error)
        return operation.end(state, why)
    when = applies(sizes, running=instance.state is InstanceState.RUNNING)
    message = "instance resized live" if when == "live" else "instance resized for its next start"
    return operation.settle(Plan(events=(operation.event(message, applies=when, **sizes.as_json()),)))


@operation_call("resize.failed", *KINDS)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    """End a resize whose domain cannot be read. The larger charge stays."""
    _target(operation)
    return operation.end(OperationState.FAILED, error)


@node_call("sizes.version")
def version_to_follow(scope: NodeScope, node_id: int, uuid: Id, during: str, *, has_grown: bool) -> int | None:
    """None: the ledger needs no sizes of this guest now."""
    instance = _followed(scope, node_id, uuid, during)
    return instance.updated_at_us if instance and (instance.next_size or has_grown) else None


@node_call("sizes.report")
def follow(scope: NodeScope, node_id: int, uuid: Id, during: str, as_of_us: int, sizes: GuestSizes) -> bool:
    """False: the instance has changed, so read again."""
    instance = _followed(scope, node_id, uuid, during)
    if instance is None or instance.updated_at_us != as_of_us:
        return False
    if sizes.is_pending and sizes == instance.sizes and sizes.charged == instance.size:
        return True
    payload, events = {"node": instance.node, **sizes.current._asdict()}, []
    if sizes.current.memory_mb > instance.memory_mb:
        events.append(Event("instance", uuid, "guest took memory back", payload, "warning"))
    elif instance.sizes.is_pending and not sizes.is_pending:
        events.append(Event("instance", uuid, "pending resize ended", payload))
    return _record(scope, instance, sizes, *events)


def _followed(scope: NodeScope, node_id: int, uuid: str, during: str) -> InstanceView | None:
    """`during` is the caller's start, stop or reboot. Any other operation in progress updates the sizes itself."""
    instance = guests.on_node(scope, node_id, uuid)
    running = operations.unfinished(scope.db, uuid)[:1] if instance else []
    return instance if all(first.uuid == during and first.kind in power.RESULTS for first in running) else None


def _record(scope: NodeScope, instance: InstanceView, sizes: GuestSizes, *events: Event) -> bool:
    scope.require(instance.node_id)
    if scope.node:  # the sizes pass no guard, and they also count against the tenant's claim and the cluster
        node = node_registry.get(scope.db, scope.node)
        known = larger(instance.size, instance.sizes.current)
        for name, before, charged, *reported in zip(Size._fields, known, sizes.charged, *sizes, strict=True):
            limit = getattr(node.row.limits, name) if node and node.row else 0
            if min(reported) < 0 or max(reported) > max(before, CPUS_MAX if limit is None else limit):
                raise invalid(name, "is negative or larger than the whole node")
            least, most = SIZE_BOUNDS[name]
            if not least <= charged <= most:  # a drain or an evacuation could not place such an instance
                raise invalid(name, f"must be {least} to {most}")
    return guest_sizes.record(scope.db, instance, sizes, *events)
