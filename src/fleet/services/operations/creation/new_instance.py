"""A new instance, from its checks to its response. Creates, forks and the wait queue share these steps."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from typing import Any, Final
from uuid import UUID

from fleet.ledger.capacity import locked_neighbours
from fleet.ledger.plan import AddCharge, Outdated, Plan
from fleet.ledger.records import images
from fleet.ledger.records.events import Event, store
from fleet.ledger.records.instance_queries import instance_names
from fleet.ledger.records.instances import NewInstance
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import Reading
from fleet.model.access.actor import FLEET, Actor
from fleet.model.capacity.capacity import EXTERNAL_SETTLES_SECONDS
from fleet.model.capacity.ceilings import under_ceilings
from fleet.model.errors import DatabaseUnavailable, NoSuch
from fleet.model.image import Image
from fleet.model.instances.new_virtual_hardware import with_virtual_hardware
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.networks.fixed_addresses import names_only_mac
from fleet.model.nodes.features import Feature
from fleet.model.nodes.node import WITHOUT_DRIVER
from fleet.model.operations.operation_params import CreateParams
from fleet.model.request import (
    NOT_FOR_PLACEMENT,
    InstanceRequest,
    PlacementRequest,
    Reason,
    image_needs,
    with_default_disk,
    with_pools,
    with_restart,
)
from fleet.model.scheduling.affinity import DEPRECATED_EVENT
from fleet.model.scheduling.neighbour_rules import warnings_of
from fleet.model.snapshots.descent import new_disk
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.storage import closed_pools
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.base.declared_resources import drop_zero_amounts
from fleet.services.base.time_zones import require_known_clock
from fleet.services.disk_snapshots import audit_entries, catalogue, history, reading
from fleet.services.images import cdroms
from fleet.services.operations.creation import addresses, joining
from fleet.services.scheduling import misspellings, nothing_to_boot, over_claim, placed_event, survival_proof
from fleet.services.scheduling.admit import Planner
from fleet.services.scheduling.auto_spawn import request_node
from fleet.services.scheduling.decided import Applicant, Candidate
from fleet.services.scheduling.place import Placed, Refusal, place

NOT_MADE: Final = "fleet will not create the machine: its node has no worker"
AWAITS_WORKER: Final = "the create waits for the node's worker, which has never reported"
NO_SEED: Final = "without a seed, the guest does not learn its addresses; set them by hand (`fleet instance show`)"
REFUSED: Final = "instance create refused"
NAME_DIGITS: Final = 12  # of its uuid, in the name of an instance whose request gives none
_JUST_DELETED: Final = {"snapshot": "snapshot", "cdrom": "image"}  # by the kind of row that a plan has missed


@dataclass(frozen=True, slots=True)
class Created:
    uuid: str
    node: str  # empty for a pending instance
    decision_id: str
    operation_id: str  # empty for a pending instance, and for an external one, whose caller creates the machine
    state: str = InstanceState.CREATING
    warnings: tuple[str, ...] = ()

    def kept(self) -> dict[str, Any]:
        """Return the response to a retry. The warnings describe only the first attempt."""
        return {field.name: getattr(self, field.name) for field in fields(self) if field.name != "warnings"}


def replayed(ctx: Context, first: Mapping[str, Any]) -> Created:
    uuid = first["uuid"]
    breaks = locked_neighbours.recorded(ctx.database, uuid)
    recorded = (
        *survival_proof.recorded_warnings(ctx, uuid),
        *over_claim.recorded_warnings(ctx.database, uuid),
        *nothing_to_boot.recorded_warnings(ctx.database, uuid),
    )
    return Created(**first, warnings=(*warnings_of(breaks), *recorded))


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """A new instance that has ids but no node yet."""

    instance: NewInstance
    applicant: Applicant
    operation_id: str  # empty for an external instance
    keyed: Keyed | None = None
    snapshot: DiskSnapshot | None = None  # from which its disks come

    @property
    def uuid(self) -> str:
        return self.instance.uuid

    @property
    def by(self) -> Actor:
        return self.instance.by

    @property
    def may_wait(self) -> bool:
        """Whether the wait queue has the last word on a refusal."""
        return bool(self.instance.request.wait_for_capacity_seconds or self.instance.request.make_room)

    @property
    def placed_state(self) -> InstanceState:
        return InstanceState.CREATING if self.operation_id else InstanceState.RUNNING

    def plan(self, on: Candidate, **payload: Any) -> Plan:
        """Return the plan for one candidate. `payload` is added to the placement event."""
        snapshot = self.instance.request.snapshot
        return Plan(
            charge=self.charge(on),
            guards=on.guards,
            key=None if self.keyed is None else (self.keyed, self.response(on.node).kept()),
            instance=self.instance,
            joins=joining.joins_on(on, self.instance.request),
            operation=self.operation(on),
            disk_snapshot=Reading(snapshot) if snapshot else None,
            decision=on.decision,
            events=self.events(on, **payload),
            fault="api_after_node_guard_before_commit",
        )

    def charge(self, on: Candidate) -> AddCharge:
        if self.instance.request.external:
            return replace(on.charge, settled=True, settles_in_seconds=EXTERNAL_SETTLES_SECONDS)
        return on.charge

    def operation(self, on: Candidate) -> NewOperation | None:
        if self.instance.request.external:
            return None
        params = CreateParams(stopped=self.instance.request.stopped).stored() or None
        return NewOperation(
            self.operation_id,
            OperationKind.CREATE,
            self.uuid,
            self.instance.namespace,
            on.node_id,
            params=params,
            by=self.by,
        )

    def events(self, on: Candidate, **payload: Any) -> tuple[Event, ...]:
        request = self.instance.request
        work = {"external": True} if request.external else {"operation": self.operation_id}
        events = placed_event.of(self.uuid, on, request, placement_attempts=1, by=self.by, **work, **payload)
        affinity = request.affinity_spec
        if affinity is not None and affinity.deprecated:
            events = (
                Event("instance", self.uuid, DEPRECATED_EVENT, affinity.deprecation(), "warning", by=FLEET),
                *events,
            )
        if nothing_to_boot.lacks_image(self.applicant.request, on.attributes):
            events += (Event("instance", self.uuid, nothing_to_boot.EVENT, {"node": on.node}, "warning", by=FLEET),)
        if self.snapshot is not None:
            events += audit_entries.copy_events(self.snapshot, self.uuid, self.by)
        backend = on.attributes.backend
        if not request.external and (backend in WITHOUT_DRIVER or on.attributes.awaits_worker()):
            message = NOT_MADE if backend in WITHOUT_DRIVER else AWAITS_WORKER
            events += (
                Event("instance", self.uuid, message, {"node": on.node, "backend": backend}, "warning", by=FLEET),
            )
        return events

    def response(self, node: str, warnings: tuple[str, ...] = ()) -> Created:
        return Created(
            uuid=self.uuid,
            node=node,
            decision_id=self.applicant.decision_id,
            operation_id=self.operation_id,
            state=self.placed_state,
            warnings=warnings,
        )


def prepare(
    ctx: Context,
    namespace: str,
    request: InstanceRequest,
    image: Image | None = None,
    keyed: Keyed | None = None,
    *,
    by: Actor,
    shakenfist_request: Mapping[str, Any] | None = None,
    **further: Any,
) -> Creation:
    """Raise what no node can change, or give the instance its ids. `further` adds fields to its placement request."""
    ctx.namespace_limits.require_few_errors(namespace)
    request = under_ceilings(request, ctx.namespace_limits.ceilings(namespace))
    request = joining.resolved(ctx, namespace, request, is_fork=further.get("reason") is Reason.FORK)
    closed_pools.require_open_for(ctx.configuration(), namespace, request)
    request = drop_zero_amounts(ctx.database, request)
    addresses.require_free(ctx.database, request)
    return with_ids(ctx, namespace, request, image, keyed, shakenfist_request=shakenfist_request, by=by, **further)


def with_ids(
    ctx: Context,
    namespace: str,
    request: InstanceRequest,
    image: Image | None,
    keyed: Keyed | None = None,
    *,
    by: Actor,
    shakenfist_request: Mapping[str, Any] | None = None,
    **further: Any,
) -> Creation:
    """The request must have passed `prepare`."""
    uuid = ctx.new_uuid()
    if not request.is_named:
        request = request.model_copy(update={"name": f"{request.name}-{UUID(uuid).hex[:NAME_DIGITS]}"})
    in_drives = cdroms.named_in(ctx.database, request.cdroms)
    snapshot = disk_snapshots.get(ctx.database, request.snapshot) if request.snapshot else None
    instance = NewInstance(
        uuid=uuid,
        namespace=namespace,
        request=request,
        by=by,
        # Nodes never read the image of an external instance, so it may be removed.
        image_id=None if image is None or request.external else image.id,
        shakenfist_request=shakenfist_request,
        descent=new_disk(uuid, inherited=history.inherited_from(ctx.database, request.snapshot)),
        disk_ids=history.ids_after_create(ctx.database, uuid, request),
        cdrom_ids=cdroms.ids_by_drive(in_drives),
        needs_free_name=True,
    )
    operation_id = "" if request.external else ctx.new_uuid()
    placement = placement_request(namespace, request, image, in_drives, **snapshot_needs(ctx, request), **further)
    applicant = Applicant(request=placement, instance_uuid=uuid, decision_id=ctx.new_uuid())
    return Creation(instance=instance, applicant=applicant, operation_id=operation_id, keyed=keyed, snapshot=snapshot)


def place_new(
    ctx: Context, new: Creation, make_plan: Planner | None = None, *, replaces: str | None = None
) -> Created | Refusal:
    """`replaces` is the uuid of an instance that gives up its name in the same transaction."""
    ctx.fault("api_before_decide")
    placed = place(ctx, new.applicant, make_plan or new.plan)
    if isinstance(placed, Placed):
        return finish(ctx, new, placed)
    if isinstance(placed, Outdated):
        raise NoSuch(_JUST_DELETED.get(placed.what, "namespace"))
    # The admission checks the name. More room would not help a create that could not get that far.
    instance_names.require_free(ctx.database, new.instance.namespace, new.instance.request.name, besides=replaces)
    if "network_access" in placed.counts:  # the record may be newer than the first check
        joining.checked(ctx, new.instance.namespace, new.instance.request)
    placed_event.log_refused(new.uuid, new.instance.namespace, placed, by=new.by)
    if not new.may_wait:
        record_refusal(ctx, new, placed)
    if placed.code == "out_of_capacity" and placed.frame is not None and not new.instance.request.make_room:
        request_node(ctx, new.applicant.request, placed.frame)
    return replace(placed, extra={**placed.extra, "instance_uuid": new.uuid})


def record_refusal(ctx: Context, new: Creation, refusal: Refusal) -> None:
    """The instance never exists, so the entry goes to its namespace. Without a database, the log has the refusal."""
    payload = {"instance": new.uuid, "name": new.instance.request.name, "code": refusal.code}
    with suppress(DatabaseUnavailable):
        store(ctx.database, Event("namespace", new.instance.namespace, REFUSED, payload, "warning", by=new.by))


def finish(ctx: Context, new: Creation, placed: Placed) -> Created:
    """After the COMMIT: wake the node's worker, and return the response."""
    ctx.fault("api_after_commit_before_wake")
    if new.operation_id:
        ctx.wake(WakeUp(new.operation_id, placed.node_id))
    request = new.applicant.request
    nodes = placed.nodes
    warnings = placed.warnings + misspellings.image_warnings(ctx, request, nodes)
    if placed.node_id in nodes.by_id:
        warnings += nothing_to_boot.warnings(request, nodes.attributes[nodes.by_id[placed.node_id]])
    names_addresses = not all(names_only_mac(vars(fixed)) for fixed in request.fixed_addresses.values())
    if not request.virtual_hardware.seed and (request.interfaces or names_addresses):
        warnings += (NO_SEED,)
    return new.response(placed.node, warnings)


def placement_request(
    namespace: str,
    request: InstanceRequest,
    image: Image | None,
    in_drives: Sequence[Image | None] = (),
    **further: Any,
) -> PlacementRequest:
    """Return the placement request. It is stored with the decision, so keys and user data are left out."""
    placement = PlacementRequest.of(request, namespace, image_needs=image_needs(image), **NOT_FOR_PLACEMENT, **further)
    return placement.with_cdroms(in_drives) if in_drives else placement


def preview_request(ctx: Context, namespace: str, request: InstanceRequest, image: Image | None) -> PlacementRequest:
    """Return the placement request that a create would have. The arguments come from `with_image`."""
    in_drives = cdroms.named_in(ctx.database, request.cdroms)
    return placement_request(namespace, request, image, in_drives, **snapshot_needs(ctx, request))


def snapshot_needs(ctx: Context, request: InstanceRequest) -> dict[str, Any]:
    """Return the further fields of the placement request. `request` comes from `with_image`."""
    return {"features": [Feature.TPM.value]} if reading.restores_tpm(ctx.database, request.snapshot or None) else {}


def image_of(ctx: Context, name: str) -> Image | None:
    return images.get(ctx.database, name) if name else None


def with_image(ctx: Context, namespace: str, request: InstanceRequest) -> tuple[InstanceRequest, Image | None]:
    """Return the request as it is stored, and the image that it names or that its snapshot came from."""
    request = under_ceilings(request, ctx.namespace_limits.ceilings(namespace))
    if request.snapshot:
        sized, image = catalogue.completed_request(ctx.database, namespace, request)
    else:
        image = image_of(ctx, request.image)
        sized = with_default_disk(request, image)
    return with_defaults(ctx, sized, image), image


def with_defaults(ctx: Context, request: InstanceRequest, image: Image | None) -> InstanceRequest:
    """They apply once. The stored request has the result, so a later change of a setting changes no instance."""
    require_known_clock(request.virtual_hardware.clock)
    request = with_virtual_hardware(request, image, cdroms.named_in(ctx.database, request.cdroms))
    config = ctx.configuration()
    return with_restart(with_pools(request, config.new_disks_pool), config.default_restart)
