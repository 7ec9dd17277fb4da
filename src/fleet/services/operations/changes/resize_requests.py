"""The request to resize an instance: it reserves what grows, here or on another node. `resize.py` has the steps."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity import guest_sizes
from fleet.ledger.nodes import abilities
from fleet.ledger.plan import Outdated, Plan, ReserveCharge, ResizeCharge, Written
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.queue import migration
from fleet.model import custom_resources
from fleet.model.access.actor import Actor
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.hardware import hardware
from fleet.model.instances.sizes import GuestSizes, Size, applies, larger, live_size
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.nodes.node import NodeAbilities
from fleet.model.operations.operation import OperationView
from fleet.model.operations.operation_params import ResizeParams
from fleet.model.request import PlacementRequest
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.base.declared_resources import require_declared
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.changes.refit import Refit, refit_of, require_no_process
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX
from fleet.services.operations.moves import migration_requests
from fleet.services.operations.moves.migration_destinations import resize_destinations
from fleet.services.operations.obstacles import When
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import Chosen

DEADLINE_SECONDS: Final = 600
MOVE_DEADLINE_SECONDS: Final = 6 * 3600
MOVE_SECONDS_PER_GB: Final = 120
NODE_WAIT_SECONDS: Final = 3
GUEST_WAIT_SECONDS: Final = 15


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
    expected: Values | None = None,
    names_nodes: bool = True,
    by: Actor,
) -> Resizing | Refusal:
    """Change the amounts in `wanted`, the custom `resources` that are named, and the options that are not None.

    A repeated request returns the resize in progress.
    """
    nodes = {node.node_id: node for node in abilities.listing(ctx.database)}
    options = {"dedicated": dedicated, "huge_pages_mb": huge_pages_mb}
    given_options = {name: value for name, value in options.items() if value is not None}
    for _ in range(TRIES_MAX):
        situation = read_situation(ctx.database, uuid, None)
        require_accepted(OperationKind.RESIZE, situation, When.SOON)
        instance = situation.instance
        queue = situation.queue
        request = _Request(
            ctx=ctx,
            instance=instance,
            target=instance.sizes.target._replace(**wanted),
            resources=custom_resources.resized(instance.custom_resources, resources or {}),
            nodes=nodes,
            deadline_seconds=deadline_seconds,
            by=by,
            is_conditional=bool(expected),
        )
        before = {**instance.sizes.target._asdict(), **instance.hardware_options}
        before["custom_resources"] = instance.custom_resources
        after = {**before, **wanted, **given_options, "custom_resources": request.resources}
        require_unchanged(expected, before, after)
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
        require_accepted(OperationKind.RESIZE, situation)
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


def require_no_smaller_disk(instance: InstanceView, wanted_gb: int) -> None:
    disk_gb = instance.sizes.current.disk_gb
    if wanted_gb < disk_gb and not instance.external:
        problem = f"the disk has {disk_gb} GiB and cannot shrink, because that would delete data"
        raise InvalidRequest(problem, errors=[{"field": "disk_gb", "message": problem}])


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
    by: Actor
    is_conditional: bool  # the instance was compared with the caller's expected values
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
        params = ResizeParams.of(resize.params)
        resources = self.instance.custom_resources if params.custom_resources is None else params.custom_resources
        options = self.instance.hardware_options if params.hardware_options is None else params.hardware_options
        return params.size == self.target and resources == self.resources and options == self.hardware_options

    def check(self) -> None:
        instance = self.instance
        node = self.nodes.get(instance.node_id or 0)
        if node is None:  # registered or removed a moment ago
            raise Conflict(CONTENDED)
        require_no_smaller_disk(instance, self.target.disk_gb)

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
            plan = self._plan(reschedule.resize_plan(self.ctx, current, on), operation_id, on.node_id)
            if not self.is_conditional:
                return plan
            # The plans of a move and of an external instance do not otherwise depend on the compared row.
            first, *others = plan.changes
            assert isinstance(first, InstanceChange)
            return replace(plan, changes=(replace(first, as_of_us=self.instance.updated_at_us), *others))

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
        params = ResizeParams(
            size=self.target,
            before=instance.sizes,
            custom_resources=self.resources if self.changes_resources else None,
            hardware_options=self.refit.options if self.refit else None,
            binding_deadline=bool(self.deadline_seconds),
        )
        if isinstance(plan.charge, ReserveCharge):
            size_gb = instance.memory_mb // 1024 + sum(disk.size_gb for disk in instance.disks)
            move = replace(
                migration_requests.new_migration(operation_id, instance, node_id, self.by),
                known=(),
                params=params.stored(),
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
            params=params.stored(),
            deadline_seconds=None if self.refit else self.deadline_seconds or DEADLINE_SECONDS,
            by=self.by,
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
