"""Makes the ledger follow a domain, after a worker's report or at an operator's request.

Only the ledger changes, never a domain. Every correction requires that the instance is unchanged since it was read,
so an operation that begins in the meantime voids the correction.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, disk_charges, guest_sizes
from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.observed_domains import ExpectedInstance
from fleet.ledger.plan import AddCharge, Plan, ReleaseCharges, SettleCharge, Written
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.access.actor import Actor
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.resources import Amounts
from fleet.model.data_disks import as_stored
from fleet.model.domains.domain import ComparedNode, Domain
from fleet.model.instances.sizes import GuestSizes, Size, larger, smaller
from fleet.model.lifecycle import InstanceState
from fleet.model.request import PlacementRequest
from fleet.services.audit import found_disks, found_hardware
from fleet.services.audit.domain_differences import DifferenceKind, DomainDifference, unconfirmed_differences
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import NodeAccess
from fleet.services.operations.changes.resize import record_sizes, require_plausible
from fleet.services.operations.engine.submit import submit
from fleet.services.recovery import disk_switches
from fleet.services.recovery.loss import facts_without_domain
from fleet.services.recovery.moves_in_doubt import FOUND

ABSENT: Final = "charge released: the node has no such domain"
DISK_CORRECTED: Final = "disk size corrected"
DATA_DISKS_CORRECTED: Final = "data disks corrected"
HARDWARE_CORRECTED: Final = "hardware corrected"


def state_of(domain: Domain) -> InstanceState:
    has_run = domain.state.holds_capacity and not domain.is_unfinished
    return InstanceState.RUNNING if has_run else InstanceState.STOPPED


def charge_for(ctx: NodeAccess, node_id: int, domain: Domain, namespace: str, request: PlacementRequest) -> AddCharge:
    return AddCharge(
        instance_uuid=domain.uuid,
        namespace=namespace,
        node_id=node_id,
        amounts=request.amounts(ctx.configuration().instance_overhead_mb),
        gpus=request.gpu_request,
        gpu_uuids=domain.gpu_uuids,
        resources=found_hardware.bound_needs(request, domain),
        sleepy=request.is_sleepy,
        settled=True,
    )


def record_present(ctx: NodeAccess, node: ComparedNode, entry: ExpectedInstance, domain: Domain, by: Actor) -> bool:
    """Record that an instance's domain is on this node. False: the instance changed in the meantime."""
    instance = instances.get(ctx.database, entry.uuid)
    if instance is None or instance.state is InstanceState.PENDING:  # only the wait queue admits a pending instance
        return False
    state = None if entry.state is InstanceState.DELETING else state_of(domain)
    payload = {"node": node.name, "previous_node": instance.node, "previous_state": str(entry.state)}
    change = replace(_as_read(entry), to_state=state)
    change = disk_switches.at_return(change, instance)
    size = instance.size
    if entry.charged_node is None and instance.next_size:
        seen = _size_to_charge(instance, domain)
        size = guest_sizes.chargeable(instance, GuestSizes(seen, seen)).target
        change = replace(change, size=Amounts(*size))
    redefinition = disk_switches.stop_at_return(instance, node.node_id) if state is InstanceState.STOPPED else None
    rows = Plan(changes=(change,), operation=redefinition, events=events_of(node, entry.uuid, FOUND, payload, by))
    if entry.charged_node == node.node_id:
        return submit(ctx, replace(rows, charge=SettleCharge(entry.uuid)))
    request = PlacementRequest.model_validate({**instance.request, **size._asdict()})
    charge = charge_for(ctx, node.node_id, domain, instance.namespace, request)
    return observed_domains.record(ctx.database, charge, rows)


def _size_to_charge(instance: InstanceView, domain: Domain) -> Size:
    """A resize may have ended without a report, so the domain decides, up to what the instance had reserved."""
    sizes = instance.sizes
    seen = Size(domain.vcpus, domain.memory_mb, domain.real_disk_gb or domain.disk_gb)
    reserved = larger(instance.size, sizes.charged)
    if domain.state.holds_capacity:  # it does not show the size of its next start
        return smaller(larger(sizes.charged, seen), reserved)
    return smaller(GuestSizes(sizes.current, seen).charged, reserved)


def record_absent(ctx: NodeAccess, node: ComparedNode, entry: ExpectedInstance, by: Actor) -> bool:
    """Release the charge of an instance without a domain. False: the instance changed in the meantime."""
    change = _as_read(entry)
    if entry.state is InstanceState.DELETING:
        change = replace(change, to_state=InstanceState.DELETED)
    elif entry.state is not InstanceState.ERROR:
        error = f"its domain is gone from node {node.name}"
        for other in observed_domains.nodes(ctx.database):
            if other.reported.get(entry.uuid) == DifferenceKind.CHARGED_ELSEWHERE:
                remedy = "the admin can record that with `fleet ctl rebuild-ledger`"
                error = f"its domain is not on node {node.name}, but node {other.name} reports it; {remedy}"
        instance = instances.get(ctx.database, entry.uuid)
        facts = facts_without_domain(instance) if instance else {}
        change = replace(change, to_state=InstanceState.ERROR, error=error, guest=facts)
    events = events_of(node, entry.uuid, ABSENT, {"node": node.name}, by)
    return submit(ctx, Plan(charge=ReleaseCharges(entry.uuid, {}, by=by), changes=(change,), events=events))


def record_disk_size(scope: NodeScope, found: DomainDifference, by: Actor) -> bool:
    """Charge an instance for the real size of its disk. False: the instance changed in the meantime."""
    assert found.entry is not None
    assert found.domain is not None
    assert found.domain.real_disk_gb is not None
    instance = instances.get(scope.db, found.uuid)
    if instance is None or instance.updated_at_us != found.entry.updated_at_us:
        return False
    size = instance.size._replace(disk_gb=found.domain.real_disk_gb)
    payload = {"node": found.node.name, "disk_gb": size.disk_gb, "previous_disk_gb": instance.disk_gb}
    events = events_of(found.node, found.uuid, DISK_CORRECTED, payload, by)
    return record_sizes(scope, instance, GuestSizes(size, size), *events)


def record_data_disks(scope: NodeScope, found: DomainDifference, by: Actor, *, drops_missing: bool = False) -> bool:
    """List and charge the disks of the domain. False: that changes nothing, or the instance changed meanwhile.

    Only an operator `drops_missing`, because the file of a disk that was taken out of the definition may hold data.
    """
    domain = found.domain
    assert found.entry is not None
    assert domain is not None
    instance = instances.get(scope.db, found.uuid)
    if instance is None or instance.updated_at_us != found.entry.updated_at_us:
        return False
    if instance.disk_move is not None:  # its recovery lists the disk where it is
        return False
    unconfirmed = instance.unconfirmed_disks
    disks = found_disks.corrected(instance.data_disks, unconfirmed, domain)
    if drops_missing:
        missing = found_disks.missing(disks, unconfirmed, domain)
        disks = tuple(disk for disk in disks if disk not in missing)
    if domain.pool == instance.pool and disks == instance.data_disks:
        return False
    found_disks.require_plausible(scope, instance, disks, domain.pool)
    payload = {"node": found.node.name, "data_disks": as_stored(disks), "reason": "; ".join(found.disk_problems)}
    events = events_of(found.node, found.uuid, DATA_DISKS_CORRECTED, payload, by)
    ids = found_disks.ids_of(instance, domain)
    plan = disk_charges.plan_for(scope.db, instance, disks, unconfirmed, ids, pool=domain.pool)
    (outcome,) = apply(scope.db, [replace(plan, events=events)])
    return isinstance(outcome, Admitted | Written)


def follow_disks(
    scope: NodeScope, node: ComparedNode, domain: Domain, by: Actor, *, drops_missing: bool = False
) -> None:
    """Correct the data disks after another correction. Until then, a move would leave a disk behind."""
    for found in unconfirmed_differences(scope.db, node, [domain]):
        if found.entry and found.entry.charged_node == node.node_id and found.disk_problems:
            record_data_disks(scope, found, by, drops_missing=drops_missing)


def record_hardware(scope: NodeScope, found: DomainDifference, by: Actor) -> bool:
    """Charge an instance for the hardware of its domain. False: it has none, or the instance changed meanwhile."""
    domain = found.domain
    assert found.entry is not None
    assert domain is not None
    instance = instances.get(scope.db, found.uuid)
    charge = charges.on_node(scope.db, found.uuid, found.node.node_id)
    if not domain.hardware or charge is None or instance is None or instance.updated_at_us != found.entry.updated_at_us:
        return False
    size = instance.size._replace(cpus=domain.vcpus, memory_mb=domain.memory_mb)
    require_plausible(scope, instance, GuestSizes(size, size))
    events = events_of(found.node, found.uuid, HARDWARE_CORRECTED, {"node": found.node.name}, by)
    (outcome,) = apply(scope.db, [replace(found_hardware.following(instance, charge, domain), events=events)])
    return isinstance(outcome, Admitted)


def follow_hardware(scope: NodeScope, node: ComparedNode, domain: Domain, by: Actor) -> None:
    """`record_present` keeps an instance's options. Its guest may use others, which must not stay free until later."""
    if domain.hardware and found_hardware.is_in_use(domain):
        for found in unconfirmed_differences(scope.db, node, [domain]):
            if found.kind is DifferenceKind.HARDWARE:
                record_hardware(scope, found, by)


def with_hardware_first(found: Sequence[DomainDifference]) -> list[DomainDifference]:
    """The ledger chooses for a domain that lacks its hardware, and must know by then what the others have."""
    return sorted(found, key=lambda difference: not (difference.domain and difference.domain.hardware))


def _as_read(entry: ExpectedInstance) -> InstanceChange:
    return InstanceChange(uuid=entry.uuid, states={entry.state}, as_of_us=entry.updated_at_us)


def events_of(
    node: ComparedNode, uuid: str, message: str, payload: Mapping[str, object], by: Actor
) -> tuple[Event, ...]:
    return (
        Event("instance", uuid, message, payload, "warning", by=by),
        Event("node", node.name, message, {**payload, "instance": uuid}, "warning", by=by),
    )
