"""Forking: a new instance on the source's node, which starts from a copy of the source's disks."""

from dataclasses import replace
from functools import partial
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity import disk_charges, guest_sizes
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan, SettleCharge, Written
from fleet.ledger.records import images, instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instance_queries import instance_names
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.queue import forks
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.access.actor import Actor
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.ceilings import lowered_limits
from fleet.model.data_disks import as_requested, as_stored
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import Conflict, Forbidden, NameTaken, NotFound
from fleet.model.instances.instance_group import tags_outside_group
from fleet.model.instances.request_traits import Fork
from fleet.model.instances.sizes import GuestSizes, Size, larger, smaller
from fleet.model.instances.stored_request import only_fields
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.networks.network_access import may_join
from fleet.model.operations.operation import OperationView, WorkResult, deadline_behind
from fleet.model.operations.operation_params import ForkParams
from fleet.model.rate_limits import RateLimits, require_enforceable
from fleet.model.request import InstanceRequest, PlacementRequest, Reason, fields_with, parse_stored_request
from fleet.model.storage import disk_identity
from fleet.model.tasks.maintenance import NODE_IN_MAINTENANCE
from fleet.services.base.context import Context
from fleet.services.base.features import require_feature
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.disk_snapshots import history
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.boot import boot_settings
from fleet.services.operations.creation.new_instance import Created, place_new, prepare, replayed
from fleet.services.operations.engine.definition import Definition, definition_of
from fleet.services.operations.engine.guest_facts import facts_of, with_missing_tpm
from fleet.services.operations.engine.held_operation import HeldOperation, Text, operation_call
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, settled_sizes
from fleet.services.operations.engine.undo import failed_fork
from fleet.services.operations.moves import moved_networks
from fleet.services.operations.obstacles import Situation, unconfirmed_problem
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import subject

FORCED: Final = "fork forced past the capacity guard"
DEADLINE_SECONDS: Final = 3600
DEADLINE_SECONDS_PER_GB: Final = 60
NAME_KEPT_CHARACTERS: Final = 58  # leaves room for `-fork`
_INHERITED: Final = fields_with(Fork.INHERITS)

COPIES_MAX: Final = 2  # concurrent forks on one node; its worker needs slots for other operations too


# The request


def fork_request(source: InstanceView, name: str | None = None) -> InstanceRequest:
    """Describe a copy in the size of the instance's next start, without its pin, labels, rules, affinity and group."""
    body = {**only_fields(source.request, _INHERITED), **source.sizes.target._asdict()}
    body["tags"] = tags_outside_group(parse_stored_request(source.request))
    if source.virtual_hardware.smbios_uuid:  # a copy is another machine
        body["virtual_hardware"] = source.virtual_hardware.model_copy(update={"smbios_uuid": ""}).stored()
    metadata = {key: value for key, value in (source.request.get("metadata") or {}).items() if key != "affinity"}
    name = name or f"{source.name[:NAME_KEPT_CHARACTERS]}-fork"
    return PlacementRequest.model_validate({**body, "name": name, "metadata": metadata or None})


def fork(
    ctx: Context,
    source_uuid: str,
    request: InstanceRequest,
    *,
    force: bool = False,
    retry_key: RetryKey | None = None,
    by: Actor,
) -> Created | Refusal:
    """Create an instance on the source's node, in its namespace. It gets the source's data disks.

    `force` skips the guard.
    """

    def make(keyed: Keyed | None) -> Created | Refusal:
        for _ in range(TRIES_MAX):
            queue = operations.unfinished(ctx.database, source_uuid)
            source = subject(ctx, source_uuid).instance
            situation = Situation(ctx.database, source, queue)
            if source.unconfirmed_disks:  # their operation may have ended, or begun, between two of these reads
                situation = replace(situation, queue=[*queue, *operations.unfinished(ctx.database, source_uuid)])
            require_accepted(OperationKind.FORK, situation)
            try:
                return place_beside(source, queue, keyed)
            except NotFound as error:
                present = instances.get(ctx.database, source_uuid)
                if present is None or present.revision == source.revision:
                    raise Conflict("the instance was deleted or moved while its fork was placed") from error
        raise Conflict(CONTENDED)

    def place_beside(source: InstanceView, queue: list[OperationView], keyed: Keyed | None) -> Created | Refusal:
        _require_features(ctx.database, source)
        has_cores_or_pages = request.dedicated or request.huge_pages_mb > 0
        if force and has_cores_or_pages:
            raise Conflict("dedicated cores and huge pages cannot be overcommitted; fork the instance without force")
        # The disk builds on the source's image, even if that name means another image by now.
        image = images.by_id(ctx.database, source.image_id) if source.image_id else None
        # An open resize of the source may yet fail, so the fork reserves both sizes. `begin` releases the surplus.
        size = larger(Size(request.cpus, request.memory_mb, request.disk_gb), _size_of_copy(ctx.database, source))
        if has_cores_or_pages:
            size = size._replace(cpus=request.cpus, memory_mb=request.memory_mb)
        disks = source.data_disks
        if not all(disk.snapshot for disk in disks) and snapshot_policies.minimum_for(ctx.database, source.namespace):
            disks = tuple(replace(disk, snapshot=True) for disk in disks)  # an exception is for one guest only
        reserved = request.model_copy(update={**size._asdict(), "pool": source.pool, "data_disks": as_requested(disks)})
        if source.cdroms:  # a rebuilt ledger may lack an ISO that the source names
            names = [cdrom.name if cdrom else "" for cdrom in images.in_drives(ctx.database, source.uuid)]
            reserved = reserved.model_copy(update={"cdroms": names})
        reserved = _with_limits(ctx, source, reserved)
        _require_open_default(ctx, source)
        new = prepare(ctx, source.namespace, reserved, image, keyed, reason=Reason.FORK, instance=source.uuid, by=by)
        try:
            instance_names.require_free(ctx.database, source.namespace, request.name)
        except NameTaken as error:  # the user may not have chosen this name
            raise NameTaken(f"{error.detail}; give the fork another name", **error.extra) from None

        def make_plan(on: Candidate) -> Plan:
            plan = new.plan(on, reason=str(Reason.FORK), forked_from=source.uuid, enforce=not force)
            assert plan.operation is not None
            assert plan.instance is not None
            copy_seconds = DEADLINE_SECONDS + DEADLINE_SECONDS_PER_GB * sum(disk.size_gb for disk in reserved.disks)
            seconds = deadline_behind(queue, copy_seconds)
            params = ForkParams(source=source.uuid, machine=source.guest.get("machine", ""))
            operation = replace(
                plan.operation, kind=OperationKind.FORK, params=params.stored(), deadline_seconds=seconds
            )
            asked = {"operation": operation.uuid, "fork": new.uuid, "force": force}
            events = (*plan.events, Event("instance", source.uuid, "instance fork requested", asked, by=by))
            if force:
                payload = {"node_id": on.node_id, "forked_from": source.uuid, **on.charge.amounts.as_dict()}
                if request.custom_resources:
                    payload["custom_resources"] = request.custom_resources
                if source.data_disks:
                    payload["data_disks"] = as_stored(source.data_disks)
                events += (Event("instance", new.uuid, FORCED, payload, "warning", by=by),)
            guards = None if force else replace(on.guards, rules=None)
            # A change of its data disks raises the revision. So each is either in this charge, or waits for the fork.
            still_there = InstanceChange(uuid=source.uuid, states=POWERED, on_node=on.node_id, revision=source.revision)
            copy = replace(plan.instance, descent=())  # the source may be restored before its turn comes
            return replace(
                plan, instance=copy, guards=guards, changes=(still_there,), operation=operation, events=events
            )

        return place_new(ctx, new, make_plan)

    return once(ctx.database, retry_key, make, lambda first: replayed(ctx, first))


def _with_limits(ctx: Context, source: InstanceView, request: InstanceRequest) -> InstanceRequest:
    """A fork is a new guest, so it gets the ceilings. It passes no stage, so its node is checked here."""
    limited = request.model_copy(update=lowered_limits(request, ctx.namespace_limits.ceilings(source.namespace)))
    if any(RateLimits.of(vars(limited))):
        node = node_registry.get(ctx.database, source.node or "")
        require_enforceable(vars(limited), None if node is None else node.worker)
    return limited


def _require_open_default(ctx: Context, source: InstanceView) -> None:
    """The refusal of a create advises naming another network, which a fork cannot do."""
    networks = ctx.configuration().networks
    if source.request.get("networks"):
        return
    offer = moved_networks.offer_of(ctx.database, source.node)
    if may_join(networks, source.namespace, offer.default_network, offer.closed_networks):
        return
    ctx.configuration.follow_networks()  # another process may just have opened it
    if not may_join(ctx.configuration().networks, source.namespace, offer.default_network, offer.closed_networks):
        problem = f"a fork joins its node's first network, which is not open to namespace {source.namespace}"
        raise Forbidden(f"{problem}; take a snapshot, and create an instance from it with --network")


def _size_of_copy(db: Database, source: InstanceView) -> Size:
    return settled_sizes(source, operations.unfinished(db, source.uuid)).of_new_domain


def _require_features(db: Database, source: InstanceView) -> None:
    """A fork passes no stage, and its node may have lost a package since the source was made."""
    for feature in sorted(source.virtual_hardware.features):
        require_feature(db, source.node, feature)


# The reports of the node


@operation_call("fork.begin", OperationKind.FORK)
def begin(operation: HeldOperation) -> Definition | WorkResult:
    """A definition with a problem makes the worker undo the fork."""
    leased = operation.leased
    instance = operation.instance()
    if instance is None or instance.state not in {InstanceState.CREATING, InstanceState.DELETING}:
        return operation.end(OperationState.FAILED, "its charge was given back; fork the source again")
    operation.scope.require(instance.node_id)
    why = _why_given_up(operation, instance)
    if why is not None:
        return Definition(None, why)
    params = ForkParams.of(leased.params)
    is_source_busy = partial(forks.is_source_busy, operation.db, params.source, before=leased.uuid)
    if is_source_busy():
        return operation.wait_while(is_source_busy, "waits for another operation on its source")
    if forks.copying(operation.db, before=leased.uuid) >= COPIES_MAX:
        return operation.wait("waits for other forks on its node")
    source = instances.get(operation.db, params.source)
    if source is not None:
        if problem := _disks_problem(operation.db, instance, source):
            return Definition(None, problem)
        instance = _release_surplus_disks(operation, instance, source)
        if instance is None:
            return operation.wait(CONTENDED)
    size = _size_of_copy(operation.db, source) if source else instance.size
    if size.disk_gb > instance.disk_gb:  # a resize overtook the request
        return Definition(None, f"the source's disk grew from {instance.disk_gb} to {size.disk_gb} GiB; fork it again")
    size = smaller(size, instance.size)
    sizes = guest_sizes.chargeable(instance, GuestSizes(size, size))
    size = sizes.target
    if size != instance.size:
        event = operation.event("fork takes the size of its source", **size._asdict())
        if not guest_sizes.record(operation.db, instance, sizes, event):
            return operation.wait(CONTENDED)
    instance = boot_settings.renew(operation, instance)
    return definition_of(operation, instance, disk_of=source, machine=params.machine, **size._asdict())


def _why_given_up(operation: HeldOperation, instance: InstanceView) -> str | None:
    leased = operation.leased
    interruption = operation.interruption()
    if interruption:
        return interruption.reason
    if leased.attempts > leased.attempts_max:
        return f"{leased.attempts_max} attempts ended without an answer"
    if maintenance_guests.must_stay_off(operation.db, instance.uuid, instance.node):  # its request came just before
        return NODE_IN_MAINTENANCE
    return None


def _disks_problem(db: Database, copy: InstanceView, source: InstanceView) -> str | None:
    """What later operations will add is listed already, as unconfirmed. They wait for the fork, so it needs none."""
    if source.pool != copy.pool:
        return f"the source's root disk has moved to pool {source.pool}; fork it again"
    reserved_gb = {(disk.name, disk.pool): disk.size_gb for disk in copy.data_disks}
    for disk in source.data_disks:
        if disk.name not in source.unconfirmed_disks and disk.size_gb > reserved_gb.get((disk.name, disk.pool), 0):
            return f"the fork has not reserved the {disk.size_gb} GiB of the source's disk {disk.name}; fork it again"
    return unconfirmed_problem(source, operations.unfinished(db, source.uuid))


def _release_surplus_disks(operation: HeldOperation, copy: InstanceView, source: InstanceView) -> InstanceView | None:
    """An earlier operation may have removed a disk, or failed to add or grow one. None: the fork has just changed."""
    listed_gb = {disk.name: disk.size_gb for disk in source.data_disks}
    disks = tuple(
        replace(disk, size_gb=min(disk.size_gb, listed_gb[disk.name]))
        for disk in copy.data_disks
        if disk.name in listed_gb
    )
    if disks == copy.data_disks:
        return copy
    event = operation.event("fork takes the disks of its source", data_disks=as_stored(disks))
    plan = disk_charges.plan_for(operation.db, copy, disks, unconfirmed=())
    (outcome,) = apply(operation.db, [replace(plan, events=(event,))])
    return instances.get(operation.db, copy.uuid) if isinstance(outcome, Written | Admitted) else None


@operation_call("fork.done", OperationKind.FORK)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    leased = operation.leased
    source_uuid = ForkParams.of(leased.params).source
    source = instances.get(operation.db, source_uuid)
    running = operation.change(
        states={InstanceState.CREATING},
        to_state=InstanceState.RUNNING,
        guest=facts_of(guest),
        descent=history.after_fork(operation.db, leased.instance_uuid, source) if source else None,
        revises=True,
    )
    copy = operation.instance()
    if source and copy and source.disk_ids != copy.disk_ids:
        running = replace(running, disk_ids=disk_identity.of_listed(source.disk_ids, copy.data_disks))
    arrival = with_missing_tpm(running, guest)
    event = operation.event("instance forked", forked_from=source_uuid, attempts=leased.attempts)
    return operation.settle(Plan(charge=SettleCharge(leased.instance_uuid), changes=(arrival,), events=(event,)))


@operation_call("fork.undone", OperationKind.FORK)
def undone(operation: HeldOperation, error: Text) -> WorkResult:
    operation.require_charge()
    state, why = operation.ending(error)
    return operation.end(state, why, failed_fork(operation.instance_uuid, operation.leased.uuid, why))
