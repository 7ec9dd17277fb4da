"""Placements that start from an existing instance: resize, migration and evacuation.

A resize or move only changes the ledger. The caller carries a move out, then settles or aborts it. The instance keeps
its labels and rules, and the memory overhead that it was created with.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from fleet.ledger.capacity import charges, disk_charges
from fleet.ledger.capacity.resize_charge import changes_holdings
from fleet.ledger.nodes import abilities, node_registry
from fleet.ledger.plan import Outdated, Plan, ReserveCharge, ResizeCharge
from fleet.ledger.records import images, instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.history import decisions
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.access.actor import FLEET
from fleet.model.base.arch import effective_arch
from fleet.model.capacity.admission import Charge
from fleet.model.capacity.resources import AMOUNT_MAX, Amounts
from fleet.model.custom_resources import amounts_of
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.domains import cpu_features
from fleet.model.errors import Conflict, InvalidRequest, NoSuch
from fleet.model.hardware.hardware import Assignment, locked_mb_of
from fleet.model.instances.stored_request import without_fields
from fleet.model.lifecycle import POWERED, InstanceState
from fleet.model.networks.network_access import reported_network
from fleet.model.nodes.features import DEVICE_FEATURES, Feature
from fleet.model.request import (
    CPUS_MAX,
    NOT_FOR_PLACEMENT,
    PlacementRequest,
    Reason,
    guest_needs,
    image_needs,
    parse_placement_request,
)
from fleet.placement.rules import Constraints
from fleet.placement.stage import all_strategies
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import reading
from fleet.services.scheduling import machine_choice, placed_event
from fleet.services.scheduling.admit import Planner
from fleet.services.scheduling.decided import Applicant, Candidate
from fleet.services.scheduling.place import Refusal, place

SIZE_BOUNDS = {"cpus": (1, CPUS_MAX), "memory_mb": (1, AMOUNT_MAX), "disk_gb": (0, AMOUNT_MAX)}
OVERRIDDEN = "placement rules overridden by a named destination"


@dataclass(frozen=True, slots=True)
class ChargedInstance:
    instance: InstanceView
    charge: Charge
    node: str

    @property
    def overhead_mb(self) -> int:
        return self.charge.size.memory_mb - self.instance.memory_mb

    @property
    def data_gb(self) -> int:
        """What its data disks add to the charge's `disk_gb`."""
        return gb_by_pool(self.instance.data_disks)[DEFAULT_POOL]

    @property
    def root_gb(self) -> int:
        """The size of its root disk, from the row that a move compares: the charge, or else the instance."""
        if self.instance.pool == DEFAULT_POOL:
            return max(0, self.charge.amounts.disk_gb - self.data_gb)
        return self.instance.disk_gb


@dataclass(frozen=True, slots=True)
class Chosen:
    node_id: int
    node: str
    decision_id: str | None  # None if the instance already has the requested size
    moves: bool  # if true, both nodes are charged until the move ends
    warnings: tuple[str, ...] = ()


def subject(ctx: Context, instance_uuid: str, *, as_stopped: bool = False) -> ChargedInstance:
    """Return the instance and its charge. Raises NotFound, or Conflict unless it can be placed again now.

    `as_stopped` is for a dry run of what follows a stop.
    """
    instance = instances.get(ctx.database, instance_uuid)
    if instance is None or instance.state is InstanceState.DELETED:
        raise NoSuch("instance")
    if instance.state not in POWERED:
        raise Conflict(f"the instance is {instance.state}; only a running or stopped one can be placed again or forked")
    held = {charge.role: charge for charge in charges.of_instance(ctx.database, instance_uuid)}
    if "incoming" in held:
        raise Conflict("the instance is being moved; wait until that has ended")
    if "primary" not in held:
        raise Conflict(f"the instance is {instance.state} but has no charge in the ledger")
    if as_stopped:
        instance = replace(instance, state=InstanceState.STOPPED, sleeping=False, pause_reason=None)
    return ChargedInstance(instance=instance, charge=held["primary"], node=instance.node or "")


def resize_request(
    ctx: Context,
    uuid: str,
    target: Amounts,
    resources: Mapping[str, int] | None = None,
    hardware_options: Mapping[str, Any] | None = None,
    *,
    as_stopped: bool = False,
) -> tuple[ChargedInstance, Amounts, PlacementRequest]:
    """Return the instance, the amounts of its new charge, and the placement request.

    `resources` are all its custom resources afterwards; None keeps them. Only a refit has `hardware_options`.
    """
    problems = [
        {"field": name, "message": f"must be {least} to {most}, got {getattr(target, name)}"}
        for name, (least, most) in SIZE_BOUNDS.items()
        if not least <= getattr(target, name) <= most
    ]
    if problems:
        raise InvalidRequest("; ".join(f"{item['field']} {item['message']}" for item in problems), errors=problems)
    current = subject(ctx, uuid, as_stopped=as_stopped)
    memory_mb = max(0, target.memory_mb + current.overhead_mb)
    disk_gb = current.data_gb
    if current.instance.pool == DEFAULT_POOL:
        disk_gb += target.disk_gb
    size = replace(target, memory_mb=memory_mb, disk_gb=disk_gb, instances=current.charge.amounts.instances)
    body = request_body(ctx, current, Reason.RESIZE, size)
    body["disk_gb"] = target.disk_gb
    body["cpu_features"] = scarce_cpu_features(ctx, current.instance)
    if resources is not None:
        body["custom_resources"] = dict(resources)
    if hardware_options is not None:
        body |= {**hardware_options, "memory_mb": target.memory_mb}
    if pin := current.instance.broken_pin:
        body["destinations"] = [current.node, pin]
    request = parse_placement_request(body)
    return current, size - request.exclusive, request


def move_request(
    ctx: Context, uuid: str, reason: Reason, *, node: str | None = None, destinations: Sequence[str] | None = None
) -> tuple[ChargedInstance, PlacementRequest]:
    current = subject(ctx, uuid)
    return current, leaving_request(ctx, current, reason, node=node, destinations=destinations)


def leaving_request(
    ctx: Context,
    current: ChargedInstance,
    reason: Reason,
    *,
    node: str | None = None,
    destinations: Sequence[str] | None = None,
) -> PlacementRequest:
    if node == current.node:
        raise Conflict(f"the instance is {current.instance.state} on node {node}: a move goes to another node")
    body = request_body(ctx, current, reason, current.charge.size)
    body["destinations"] = None if destinations is None else list(destinations)
    if reason is Reason.MIGRATE:  # an evacuated guest boots anew
        body["cpu_features"] = scarce_cpu_features(ctx, current.instance)
    source = None if body.get("arch") else node_registry.get(ctx.database, current.node)
    if source:
        body["arch"] = effective_arch(source.arch)  # the guest now has the architecture of its node
    if node is not None:
        body |= {"placement": {"node": node}, "placement_rules": [], "affinity": None, "metadata": None}
    return parse_placement_request(body)


def scarce_cpu_features(ctx: Context, instance: InstanceView) -> list[str]:
    """Return those of the guest's CPU features that some node lacks.

    The request is stored and shown. Among equal nodes it so stays short.
    """
    needed = cpu_features.of_guest(instance.guest)
    if not needed:
        return []
    offers = ctx.views.peek().frame.nodes.offers
    return sorted({name for offer in offers for name in cpu_features.missing_features(needed, offer.cpu_features)})


def original_request(ctx: Context, instance: InstanceView, *, has_network_root: bool = False) -> dict[str, Any]:
    """Return the parts of the create request that placement reads, and the needs of the image and the guest."""
    body: dict[str, Any] = dict(without_fields(instance.request, NOT_FOR_PLACEMENT))
    if body.get("metadata"):
        body["metadata"] = {"affinity": body["metadata"].get("affinity")}
    body |= guest_needs(instance.guest)
    # Until it has a guest, its next node must take the TPM of its snapshot.
    if not instance.guest and reading.restores_tpm(ctx.database, instance.request.get("snapshot")):
        body["features"] = [Feature.TPM.value]
    if ctx.configuration().needs_present_network and not body.get("networks"):
        body["present_network"] = reported_network(instance.guest)
    image = images.by_id(ctx.database, instance.image_id) if instance.image_id else None
    if needs := image_needs(image, has_network_root=has_network_root):
        body["image_needs"] = needs.model_dump()
    if body.get("strategy") not in all_strategies():  # an uninstalled strategy must not block a move
        body.pop("strategy", None)
    return body


def request_body(ctx: Context, current: ChargedInstance, reason: Reason, size: Amounts) -> dict[str, Any]:
    """`size` is that of a charge: with the overhead, the dedicated vCPUs and the huge pages. The disks stay."""
    has_network_root = False
    if current.instance.image_id and current.instance.pool != DEFAULT_POOL:
        homes = abilities.listing(ctx.database, [current.node])
        has_network_root = any(home.is_network_pool(current.instance.pool) for home in homes)
    body = original_request(ctx, current.instance, has_network_root=has_network_root)
    placement = dict(body.get("placement") or {})
    if reason is not Reason.RESIZE or placement.get("node") != current.node:
        placement.pop("node", None)  # a pin applies only while the instance stays on that node
    hardware = Assignment.of(current.charge.holdings)
    gets_any_machine = reason is Reason.EVACUATE and not machine_choice.is_fixed(current.instance)
    if "machine" in body and (gets_any_machine or machine_choice.may_change(ctx, current.instance)):
        del body["machine"]
    if hardware.groups:
        body["device_names"] = hardware.device_names
    if reason is Reason.EVACUATE:  # the guest gets a new domain, with the devices of its record
        if "features" in body:
            body["features"] = [name for name in body["features"] if name not in DEVICE_FEATURES]
    elif hardware.cores and not current.instance.is_off:
        body["threads_per_core"] = hardware.threads_per_core
    # The stages add today's overhead again. But pages and locked memory must be exactly the guest's memory.
    locks_memory = current.instance.has_cores_or_pages or locked_mb_of(current.charge.holdings) > 0
    overhead_mb = current.overhead_mb if locks_memory else ctx.configuration().instance_overhead_mb
    return body | {
        "namespace": current.instance.namespace,
        "instance": current.instance.uuid,
        "reason": str(reason),
        "cpus": size.cpus,
        "memory_mb": max(1, size.memory_mb - overhead_mb),
        "disk_gb": current.root_gb,
        "gpus": current.charge.gpus.count,
        "gpu_kind": current.charge.gpus.kind,
        "gpu_profile": current.charge.gpus.profile,
        "custom_resources": amounts_of(current.charge.holdings),
        "placement": placement,
    }


def resize_plan(ctx: Context, current: ChargedInstance, on: Candidate) -> Plan:
    """Return the plan that charges a new size: in place on the instance's own node, or else as a move."""
    if on.node_id != current.charge.node_id:
        return move_plan(current, Reason.RESIZE, on)
    uuid = current.instance.uuid
    size = _size_with_root(on) - Amounts(memory_mb=current.overhead_mb)
    demand_per_vcpu = ctx.configuration().scheduler_demand_per_vcpu
    charge = ResizeCharge.of(on.charge, demand_per_vcpu=demand_per_vcpu, sets_resources=True)
    return Plan(
        charge=replace(charge, sets_resources=changes_holdings(charge, current.charge)),
        guards=replace(on.guards, rules=None),  # rules apply to a new node, not to the one that the instance is on
        changes=(disk_charges.with_size(InstanceChange(uuid=uuid, states=POWERED), current.instance, size),),
        decision=on.decision,
        events=_placed_events(current, Reason.RESIZE, on, placed_event.RESIZED),
    )


def move_plan(current: ChargedInstance, reason: Reason, on: Candidate, **payload: Any) -> Plan:
    """Return the plan that reserves another node. The caller adds the operation that holds the reservation."""
    held = current.charge
    return Plan(
        charge=ReserveCharge.of(
            on.charge,
            held=held.amounts,
            gpus=held.gpus,
            sleepy=held.sleepy,
            revision=current.instance.revision,
            is_resize=reason is Reason.RESIZE,
        ),
        guards=on.guards,
        changes=(InstanceChange(uuid=current.instance.uuid, states=POWERED),),
        decision=on.decision,
        events=_placed_events(current, reason, on, placed_event.MOVE_BEGUN, **payload),
    )


def named_move_plan(ctx: Context, current: ChargedInstance, reason: Reason, on: Candidate) -> Plan:
    """A named destination overrides the instance's pin, labels, rules and affinity, but not capacity or node state."""
    original = PlacementRequest.model_validate(original_request(ctx, current.instance))
    given = {f"placement.{name}": value for name, value in original.placement}
    given |= {"placement_rules": original.placement_rules, "affinity": original.affinity_spec}
    if original.placement.node == on.node:
        del given["placement.node"]
    plan = move_plan(current, reason, on, named=True, overridden=[name for name in given if given[name]])
    events = plan.events
    if Constraints.of(original, ()):
        events += (Event("instance", current.instance.uuid, OVERRIDDEN, {"node_id": on.node_id}, "warning", by=FLEET),)
    return replace(plan, guards=replace(on.guards, rules=None), events=events)


def _size_with_root(on: Candidate) -> Amounts:
    return replace(on.charge.size, disk_gb=on.decided.applicant.request.disk_gb)


def _placed_events(
    current: ChargedInstance, reason: Reason, on: Candidate, message: str, **payload: Any
) -> tuple[Event, ...]:
    return placed_event.of(
        current.instance.uuid,
        on,
        on.charge.size if current.instance.pool == DEFAULT_POOL else _size_with_root(on),
        message=message,
        from_node=current.node,
        reason=str(reason),
        by=FLEET,
        **payload,
        previous_node=None if reason is Reason.RESIZE else current.node,  # the node that it may not choose
    )


def place_again(
    ctx: Context, current: ChargedInstance, request: PlacementRequest, amounts: Amounts, make_plan: Planner
) -> Chosen | Refusal | Outdated:
    """Apply the plan for the best node that admits it. Outdated: the instance or its queue has changed."""
    uuid = current.instance.uuid
    applicant = Applicant(request=request, instance_uuid=uuid, decision_id=ctx.new_uuid(), charged=amounts)
    placed = place(ctx, applicant, make_plan)
    if isinstance(placed, Outdated):
        return placed
    if isinstance(placed, Refusal):
        placed_event.record_refused(
            ctx.database, uuid, placed, reason=str(request.reason), from_node=current.node, by=FLEET
        )
        return placed
    # An existing charge is ours if our decision was stored, because one transaction writes both.
    is_ours = placed.is_new or decisions.get(ctx.database, placed.decision_id) is not None
    moves = placed.node_id != current.charge.node_id
    if moves and not is_ours:
        raise Conflict("another request began to move the instance meanwhile; wait until that has ended")
    decision_id = placed.decision_id if is_ours else None
    return Chosen(
        node_id=placed.node_id, node=placed.node, decision_id=decision_id, moves=moves, warnings=placed.warnings
    )
