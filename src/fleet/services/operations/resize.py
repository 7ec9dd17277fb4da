"""Resizing an instance. The request reserves what grows; the reports of its node release what shrinks.

A worker reads the instance's version (the time of its last change), then the domain's sizes. The ledger stores them
only if the version is still the same.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity import guest_sizes
from fleet.ledger.nodes import abilities, node_registry, supplies
from fleet.ledger.plan import Outdated, Plan, ReserveCharge, ResizeCharge, Written
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model import custom_resources, hardware, storage_pools
from fleet.model.admission import Admitted
from fleet.model.copy_deadline import BINDING_DEADLINE
from fleet.model.disks import DEFAULT_POOL
from fleet.model.errors import Conflict, Forbidden, InvalidRequest, NeedsStop
from fleet.model.features import Feature
from fleet.model.input_errors import invalid
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState, Origin
from fleet.model.node import NodeAbilities
from fleet.model.operation import Interruption, OperationView, WorkResult
from fleet.model.request import CPUS_MAX, PlacementRequest
from fleet.model.resources import Amounts
from fleet.model.sizes import GuestSizes, Size, applies, larger, live_size, smaller
from fleet.queue.jobs import WakeUp
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.base.context import Context
from fleet.services.base.declared_resources import require_declared
from fleet.services.base.features import require_feature
from fleet.services.operations import guests, migrate, power, stalls
from fleet.services.operations.hardware import Equipment, equipment_of
from fleet.services.operations.held_operation import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    Text,
    current_kind,
    operation_call,
)
from fleet.services.operations.kinds import require_place_in_queue
from fleet.services.operations.migration_destinations import resize_destinations
from fleet.services.operations.refit import Refit, refit_of, require_no_process
from fleet.services.operations.submit import CONTENDED, TRIES_MAX, own_instance, require_no_disk_move, require_no_rescue
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import SIZE_BOUNDS, Chosen

DEADLINE_SECONDS: Final = 600
MOVE_DEADLINE_SECONDS: Final = 6 * 3600
MOVE_SECONDS_PER_GB: Final = 120
NODE_WAIT_SECONDS: Final = 3
GUEST_WAIT_SECONDS: Final = 15

KINDS: Final = (OperationKind.RESIZE, OperationKind.MIGRATE)


# The request


@dataclass(frozen=True, slots=True, kw_only=True)
class Resizing:
    uuid: str
    state: InstanceState
    operation_id: str | None  # None: nothing is left to do
    node: str | None  # where the instance will be
    sizes: GuestSizes  # after the operation, without the guest's cooperation
    migrates: bool = False
    wait_seconds: int = 0  # how long the answer should wait for the operation
    warnings: tuple[str, ...] = ()

    @property
    def applies(self) -> str:
        return applies(self.sizes, running=self.state is InstanceState.RUNNING)


def resize_instance(
    ctx: Context,
    uuid: str,
    wanted: Mapping[str, int],
    *,
    resources: Mapping[str, int | None] | None = None,
    dedicated: bool | None = None,
    huge_pages_mb: int | None = None,
    deadline_seconds: int | None = None,
    names_nodes: bool = True,
    by: str = "",
) -> Resizing | Refusal:
    """Change the amounts in `wanted`, the custom `resources` that are named, and the options that are not None.

    A repeated request returns the resize in progress.
    """
    nodes = {node.node_id: node for node in abilities.listing(ctx.database)}
    for _ in range(TRIES_MAX):
        queue = operations.unfinished(ctx.database, uuid)
        instance = own_instance(ctx.database, uuid, None)  # read second, to see the result of a finished operation
        request = _Request(
            ctx=ctx,
            instance=instance,
            target=instance.sizes.target._replace(**wanted),
            resources=custom_resources.resized(instance.custom_resources, resources or {}),
            nodes=nodes,
            deadline_seconds=deadline_seconds,
            by=by,
        )
        request.check()
        refit = refit_of(
            ctx.database, instance, request.target, request.resources, dedicated=dedicated, huge_pages_mb=huge_pages_mb
        )
        request = replace(request, refit=refit)
        if queue and queue[0].resizes and request.is_repeating(queue[0]):
            reservation = migration.reservation(ctx.database, uuid)
            if reservation and reservation.holder == queue[0].uuid:
                return request.answer(queue[0].uuid, reservation.destination)
            return request.answer(queue[0].uuid, queue[0].node_id)
        require_declared(ctx.database, "custom_resources", resources or {}, known=instance.custom_resources)
        require_no_rescue(instance)
        require_place_in_queue(OperationKind.RESIZE, queue)
        require_no_disk_move(instance)
        held = larger(instance.size, instance.sizes.current)
        is_reached = request.target == instance.sizes.target == held  # a pending decrease is tried again
        if refit is not None:
            require_no_process(ctx, instance)
        elif is_reached and not request.changes_resources:
            return Resizing(
                uuid=uuid, state=instance.state, operation_id=None, node=instance.node, sizes=instance.sizes
            )
        result = request.submit()
        if refit is not None and isinstance(result, Resizing):
            return replace(result, warnings=(*refit.warnings(names_addresses=names_nodes), *result.warnings))
        if result is not None:
            return result
    raise Conflict(CONTENDED)


def finished_resize(ctx: Context, expected: Resizing) -> Resizing | None:
    """Return the actual result, or None while the operation runs. Raises Conflict if it did not succeed."""
    operation = operations.get(ctx.database, expected.operation_id or "")
    if operation is None or operation.finished_at is None:
        return None
    instance = instances.get(ctx.database, expected.uuid)
    if instance is None or operation.state is not OperationState.DONE:
        raise Conflict(f"the resize ended as {operation.state}; see its operation", operation=operation.uuid)
    return replace(expected, state=instance.state, sizes=instance.sizes)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    ctx: Context
    instance: InstanceView
    target: Size
    resources: Mapping[str, int]  # all its custom resources afterwards
    nodes: Mapping[int, NodeAbilities]
    deadline_seconds: int | None
    by: str
    refit: Refit | None = None

    @property
    def hardware_options(self) -> Mapping[str, Any]:
        return self.refit.options if self.refit else self.instance.hardware_options

    @property
    def changes_resources(self) -> bool:
        return self.resources != self.instance.custom_resources

    @property
    def adds_resources(self) -> bool:
        return any(amount > self.instance.custom_resources.get(name, 0) for name, amount in self.resources.items())

    def is_repeating(self, resize: OperationView) -> bool:
        resources = resize.params.get("custom_resources", self.instance.custom_resources)
        options = resize.params.get("hardware_options", self.instance.hardware_options)
        size = Size(**resize.params["size"])
        return size == self.target and resources == self.resources and options == self.hardware_options

    def check(self) -> None:
        instance = self.instance
        disk_gb = instance.sizes.current.disk_gb
        node = self.nodes.get(instance.node_id or 0)
        if instance.state not in reschedule.PLACEABLE or node is None:
            problem = f"the instance is {instance.state}; only a running or stopped one can be resized"
            raise Conflict(problem, state=str(instance.state))
        if instance.sleeping:
            raise NeedsStop("the instance is sleeping, and its saved memory has the old size", or_start=True)
        if instance.pause_reason:
            raise NeedsStop("the instance is paused, so its guest cannot follow a resize", or_start=True)
        if instance.external:
            return
        if self.target.disk_gb < disk_gb:
            problem = f"the disk has {disk_gb} GiB and cannot shrink, because that would delete data"
            raise InvalidRequest(problem, errors=[{"field": "disk_gb", "message": problem}])
        if instance.origin is Origin.ADOPTED:
            raise Conflict("fleet does not manage the definition of an adopted guest, so it cannot resize it")
        if not node.resizes:  # compat(0.1.0): workers of builds before it
            raise Conflict(f"the worker of node {instance.node} is too old to resize guests; upgrade it")
        if self.adds_resources:
            require_feature(self.ctx.database, instance.node, Feature.CUSTOM_RESOURCES)

    def submit(self) -> Resizing | Refusal | None:
        """None: the instance has changed since it was read."""
        ctx = self.ctx
        instance = self.instance
        node_id = instance.node_id
        assert node_id is not None
        operation_id = None if instance.external else ctx.new_uuid()
        reserved = self.refit.reserved if self.refit else larger(instance.size, self.target)
        if instance.external:
            reserved = self.target
        grows = larger(instance.size, reserved) != instance.size
        warnings: tuple[str, ...] = ()
        if grows or self.adds_resources or self.hardware_options != instance.hardware_options:
            chosen = self._grow(reserved, operation_id)
            if not isinstance(chosen, Chosen):
                return chosen
            node_id = chosen.node_id
            warnings = chosen.warnings
            is_written = chosen.decision_id is not None
        elif self.changes_resources or self.refit:  # a decrease needs no placement, so it works on any node
            is_written = self._release_resources(reserved, operation_id)
        elif instance.external:
            sizes = GuestSizes(self.target, self.target)
            is_written = guest_sizes.record(ctx.database, instance, sizes, self._event(None, node_id))
        else:
            is_written = apply(ctx.database, [self._plan(Plan(), operation_id, node_id)]) == [Written()]
        if not is_written:
            return None
        if operation_id:
            ctx.fault("api_after_resize_commit_before_wake")
            ctx.wake(WakeUp(operation_id, node_id))
        return replace(self.answer(operation_id, node_id), warnings=warnings)

    def _grow(self, size: Size, operation_id: str | None) -> Chosen | Refusal | None:
        """Charge the size on the instance's node if it fits there, and otherwise begin a move."""
        current, amounts, request = reschedule.resize_request(
            self.ctx, self.instance.uuid, Amounts(*size), self.resources, self.refit.options if self.refit else None
        )
        if current.instance.custom_resources != self.instance.custom_resources:
            return None
        if current.instance.hardware_options != self.instance.hardware_options:
            return None
        options = {"custom_resources": self.resources, **self.hardware_options}
        is_held = hardware.options_of(current.charge.holdings) == options and current.root_gb == size.disk_gb
        if amounts + request.exclusive == current.charge.size and is_held:  # another request has just done it
            return None
        destinations = resize_destinations(self.ctx, self.instance, self.resources, self.nodes.values())
        if destinations is not None:
            allowed = [name for name in destinations if request.destinations is None or name in request.destinations]
            request = request.model_copy(update={"destinations": allowed})

        def make_plan(on: Candidate) -> Plan:
            return self._plan(reschedule.resize_plan(self.ctx, current, on), operation_id, on.node_id)

        chosen = reschedule.place_again(self.ctx, current, request, amounts, make_plan)
        return None if isinstance(chosen, Outdated) else chosen

    def _release_resources(self, reserved: Size, operation_id: str | None) -> bool:
        """Counts and the hardware of a stopped guest go at once. Ordinary vCPUs and memory follow the domain."""
        instance = self.instance
        held = reschedule.subject(self.ctx, instance.uuid).charge
        size = Amounts(*reserved)
        body = {**instance.request, **reserved._asdict(), "custom_resources": self.resources}
        request = PlacementRequest.model_validate(body)
        charge = ResizeCharge(
            instance_uuid=instance.uuid,
            namespace=instance.namespace,
            node_id=held.node_id,
            amounts=held.size - Amounts(*instance.size) + size - request.exclusive,
            resources=request.resource_needs,
            sets_resources=True,
        )
        # The charge has no guards, so it must not outlive the figures that make it a decrease.
        as_of_us = None if operation_id else instance.updated_at_us  # `_plan` checks that for an operation
        change = InstanceChange(uuid=instance.uuid, as_of_us=as_of_us, size=size)
        plan = self._plan(Plan(charge=charge, changes=(change,)), operation_id, held.node_id)
        (outcome,) = apply(self.ctx.database, [plan])
        return isinstance(outcome, Admitted)

    def answer(self, operation_id: str | None, node_id: int) -> Resizing:
        instance = self.instance
        node = self.nodes[node_id]
        reached = self.target
        if instance.state is InstanceState.RUNNING and not instance.external:
            reached = live_size(instance.sizes.current, self.target, instance.request, simulated=node.is_simulated)
        sizes = GuestSizes(reached, self.target)
        migrates = node_id != instance.node_id
        releases = any(new < old for new, old in zip(sizes.charged, instance.size, strict=True))
        if migrates:
            wait_seconds = 0
        elif sizes.is_pending and not node.is_simulated:
            wait_seconds = GUEST_WAIT_SECONDS
        else:
            wait_seconds = NODE_WAIT_SECONDS if releases else 0
        return Resizing(
            uuid=instance.uuid,
            state=instance.state,
            operation_id=operation_id,
            node=node.name,
            sizes=sizes,
            migrates=migrates,
            wait_seconds=wait_seconds,
        )

    def _plan(self, charging: Plan, operation_id: str | None, node_id: int) -> Plan:
        """Add the request's event and operation to the plan that changes the charge."""
        instance = self.instance
        if node_id not in self.nodes:  # registered a moment ago
            raise Conflict(CONTENDED)
        events = (self._event(operation_id, node_id), *charging.events)
        plan = replace(charging, events=events, fault="api_before_resize_commit")
        if operation_id is None:
            return plan
        params: dict[str, Any] = {"size": self.target._asdict(), "before": instance.sizes.as_json()}
        if self.changes_resources:
            params["custom_resources"] = self.resources
        if self.refit:
            params["hardware_options"] = self.refit.options
        if self.deadline_seconds:
            params[BINDING_DEADLINE] = True
        if isinstance(plan.charge, ReserveCharge):
            size_gb = instance.memory_mb // 1024 + sum(disk.size_gb for disk in instance.disks)
            move = replace(
                migrate.new_migration(operation_id, instance, node_id),
                known=(),
                params=params,
                deadline_seconds=self.deadline_seconds or MOVE_DEADLINE_SECONDS + MOVE_SECONDS_PER_GB * size_gb,
            )
            return replace(plan, operation=move)
        operation = NewOperation(
            uuid=operation_id,
            kind=OperationKind.RESIZE,
            instance_uuid=instance.uuid,
            namespace=instance.namespace,
            node_id=node_id,
            known=(),
            params=params,
            deadline_seconds=None if self.refit else self.deadline_seconds or DEADLINE_SECONDS,
        )
        pending = GuestSizes(instance.sizes.current, self.target).as_json()
        as_read = InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us, next_size=pending)
        if self.refit and self.refit.given_up:  # an update may have protected the instance meanwhile
            as_read = replace(as_read, revision=instance.revision)
        return replace(plan, changes=(as_read, *plan.changes), operation=operation)

    def _event(self, operation_id: str | None, node_id: int) -> Event:
        answer = self.answer(operation_id, node_id)
        sizes = GuestSizes(self.instance.sizes.current, self.target).as_json()
        payload = {"operation": operation_id, "applies": answer.applies, "migrates": answer.migrates, **sizes}
        if self.changes_resources:
            payload["custom_resources"] = self.resources
        if self.hardware_options != self.instance.hardware_options:
            payload.update(self.hardware_options)
        if self.refit and self.refit.given_up:
            payload["devices_given_up"] = self.refit.devices_given_up
        return Event("instance", self.instance.uuid, "instance resize requested", payload, by=self.by)


# The reports of the node


@dataclass(frozen=True, slots=True)
class ResizeJob:
    running: bool
    problem: str | None  # why the worker must leave the domain as it is
    equipment: Equipment | None = None


def _target(operation: HeldOperation) -> Size:
    if current_kind(operation.leased) is not OperationKind.RESIZE:
        raise Forbidden("the migration has no resize to do now")
    return Size(**operation.leased.params["size"])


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
    return ResizeJob(instance.state is InstanceState.RUNNING, problem, equipment_of(operation, instance))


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
    earlier_target = smaller(GuestSizes.from_json(resize.params["before"]).target, instance.size)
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
        events.append(Event("instance", uuid, "guest took memory back", payload, "warning"))
    elif instance.sizes.is_pending and not sizes.is_pending:
        events.append(Event("instance", uuid, "pending resize ended", payload))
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
