"""A worker reports its nodes' domains. The control plane corrects what is certain and reports the other differences.

Only the ledger changes, never a domain. Every correction requires that the instance is unchanged since it was read,
so an operation that begins in the meantime voids the correction.
"""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Annotated, Final

from pydantic import Field

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, disk_charges, guest_sizes
from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.observed_domains import ExpectedInstance
from fleet.ledger.db.database import Database
from fleet.ledger.plan import AddCharge, Plan, ReleaseCharges, SettleCharge, Written
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.admission import Admitted
from fleet.model.data_disks import as_stored
from fleet.model.domain import ComparedNode, Domain, DomainState
from fleet.model.errors import FleetError, NodeNotFound
from fleet.model.features import Feature
from fleet.model.lifecycle import InstanceState
from fleet.model.node import NodeState
from fleet.model.request import PlacementRequest
from fleet.model.resources import Amounts
from fleet.model.sizes import GuestSizes, Size, larger, smaller
from fleet.services.base.calls import Lane, NodeScope, node_call
from fleet.services.base.context import NodeAccess
from fleet.services.base.features import require_feature
from fleet.services.operations.node_queries import ask_domains
from fleet.services.operations.resize import record_sizes, require_plausible
from fleet.services.operations.submit import submit
from fleet.services.recovery import disk_switches, found_disks, found_hardware
from fleet.telemetry import get_logger

NAME_CHARACTERS_MAX: Final = 255
DIFFERS: Final = "domain differs from the ledger"
FOUND: Final = "domain found on a node"
ABSENT: Final = "charge released: the node has no such domain"
DISK_CORRECTED: Final = "disk size corrected"
DATA_DISKS_CORRECTED: Final = "data disks corrected"
HARDWARE_CORRECTED: Final = "hardware corrected"

Digests = dict[Annotated[str, Field(max_length=36)], str]  # of differences, by uuid
_log = get_logger(__name__)


class DifferenceKind(StrEnum):
    NO_DOMAIN = "no_domain"
    NO_CHARGE = "no_charge"
    CHARGED_ELSEWHERE = "charged_elsewhere"
    UNSETTLED = "unsettled"
    DISK_SIZE = "disk_size"
    DATA_DISKS = "data_disks"
    HARDWARE = "hardware"
    FOREIGN = "foreign"  # not an error: fleet does not manage the domain


@dataclass(frozen=True, slots=True)
class DomainDifference:
    kind: DifferenceKind
    node: ComparedNode
    uuid: str
    name: str
    domain: Domain | None  # None: the node has no such domain
    entry: ExpectedInstance | None  # None: the ledger has no such instance

    @property
    def disk_problems(self) -> list[str]:
        return _disk_problems(self.domain, self.entry) if self.domain and self.entry else []

    @property
    def digest(self) -> str:
        """Changes with the ledger's entry and with the last report, but reveals neither."""
        reported = self.node.reported.get(self.uuid)
        return hashlib.sha256(repr((self.kind, self.entry, reported)).encode()).hexdigest()[:32]


def differences(
    db: Database, node: ComparedNode, list_domains: Callable[[], Sequence[Domain]]
) -> list[DomainDifference]:
    """Return how a node differs from the ledger; change nothing.

    A difference counts only if the node shows it both before and after the ledger is read. Otherwise an operation that
    ended or began in between would look like one.
    """
    found = _unconfirmed(db, node, list_domains())
    after = {domain.uuid: domain for domain in list_domains()} if found else {}
    return [
        replace(difference, domain=after.get(difference.uuid))
        for difference in found
        if _kind(node, after.get(difference.uuid), difference.entry) is difference.kind
    ]


def _unconfirmed(db: Database, node: ComparedNode, domains: Sequence[Domain]) -> list[DomainDifference]:
    seen = {domain.uuid: domain for domain in domains}
    entries = observed_domains.entries(db, node.node_id, seen) if seen or node.is_charged else {}
    return [
        DomainDifference(kind, node, uuid, (entries.get(uuid) or seen[uuid]).name, seen.get(uuid), entries.get(uuid))
        for uuid in sorted({*seen, *entries})
        if (kind := _kind(node, seen.get(uuid), entries.get(uuid)))
    ]


def _kind(node: ComparedNode, domain: Domain | None, entry: ExpectedInstance | None) -> DifferenceKind | None:
    if entry is not None and entry.is_exempt:
        return None
    if entry is not None and entry.charged_node == node.node_id:
        if domain is None:
            return DifferenceKind.NO_DOMAIN
        if domain.owned and entry.disk_gb and domain.real_disk_gb not in {None, entry.disk_gb}:
            return DifferenceKind.DISK_SIZE
        if domain.owned and entry.state is InstanceState.ERROR:
            return DifferenceKind.UNSETTLED
        if domain.owned and domain.contradicts(entry.hardware):
            return DifferenceKind.HARDWARE
        return DifferenceKind.DATA_DISKS if _disk_problems(domain, entry) else None
    if domain is None:
        was_lost_here = entry is not None and entry.state is InstanceState.LOST and entry.recorded_node == node.node_id
        return DifferenceKind.NO_DOMAIN if was_lost_here else None
    if not domain.owned:
        return DifferenceKind.FOREIGN
    return DifferenceKind.NO_CHARGE if entry is None or entry.charged_node is None else DifferenceKind.CHARGED_ELSEWHERE


def _disk_problems(domain: Domain, entry: ExpectedInstance) -> list[str]:
    if not domain.owned or domain.adopted:
        return []
    problems = []
    if domain.pool != entry.pool:
        problems.append(f"its root disk is in pool {domain.pool}, and the ledger says {entry.pool}")
    if domain.data_disks or entry.stored_disks:
        problems += found_disks.problems(entry.data_disks, entry.unconfirmed_disks, domain)
    return problems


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


def record_present(ctx: NodeAccess, node: ComparedNode, entry: ExpectedInstance, domain: Domain, by: str = "") -> bool:
    """Record that an instance's domain is on this node. False: the instance changed in the meantime."""
    instance = instances.get(ctx.database, entry.uuid)
    if instance is None:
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
    rows = Plan(changes=(change,), events=_events(node, entry.uuid, FOUND, payload, by))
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


def record_absent(ctx: NodeAccess, node: ComparedNode, entry: ExpectedInstance, by: str = "") -> bool:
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
        change = replace(change, to_state=InstanceState.ERROR, error=error, guest={})
    events = _events(node, entry.uuid, ABSENT, {"node": node.name}, by)
    return submit(ctx, Plan(charge=ReleaseCharges(entry.uuid, {}), changes=(change,), events=events))


def record_disk_size(scope: NodeScope, found: DomainDifference, by: str = "") -> bool:
    """Charge an instance for the real size of its disk. False: the instance changed in the meantime."""
    assert found.entry is not None
    assert found.domain is not None
    assert found.domain.real_disk_gb is not None
    instance = instances.get(scope.db, found.uuid)
    if instance is None or instance.updated_at_us != found.entry.updated_at_us:
        return False
    size = instance.size._replace(disk_gb=found.domain.real_disk_gb)
    payload = {"node": found.node.name, "disk_gb": size.disk_gb, "previous_disk_gb": instance.disk_gb}
    events = _events(found.node, found.uuid, DISK_CORRECTED, payload, by)
    return record_sizes(scope, instance, GuestSizes(size, size), *events)


def record_data_disks(scope: NodeScope, found: DomainDifference, by: str = "", *, drops_missing: bool = False) -> bool:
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
    if domain.pool != instance.pool:  # compat(0.3.0): its workers report no pool, wherever the root disk is
        require_feature(scope.db, found.node.name, Feature.ROOT_POOL)
    elif disks == instance.data_disks:
        return False
    found_disks.require_plausible(scope, instance, disks, domain.pool)
    payload = {"node": found.node.name, "data_disks": as_stored(disks), "reason": "; ".join(found.disk_problems)}
    events = _events(found.node, found.uuid, DATA_DISKS_CORRECTED, payload, by)
    ids = found_disks.ids_of(instance, domain)
    plan = disk_charges.plan_for(scope.db, instance, disks, unconfirmed, ids, pool=domain.pool)
    (outcome,) = apply(scope.db, [replace(plan, events=events)])
    return isinstance(outcome, Admitted | Written)


def follow_disks(
    scope: NodeScope, node: ComparedNode, domain: Domain, by: str = "", *, drops_missing: bool = False
) -> None:
    """Correct the data disks after another correction. Until then, a move would leave a disk behind."""
    for found in _unconfirmed(scope.db, node, [domain]):
        if found.entry and found.entry.charged_node == node.node_id and found.disk_problems:
            record_data_disks(scope, found, by, drops_missing=drops_missing)


def record_hardware(scope: NodeScope, found: DomainDifference, by: str = "") -> bool:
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
    events = _events(found.node, found.uuid, HARDWARE_CORRECTED, {"node": found.node.name}, by)
    (outcome,) = apply(scope.db, [replace(found_hardware.following(instance, charge, domain), events=events)])
    return isinstance(outcome, Admitted)


def follow_hardware(scope: NodeScope, node: ComparedNode, domain: Domain, by: str = "") -> None:
    """`record_present` keeps an instance's options. Its guest may use others, which must not stay free until later."""
    if domain.hardware and found_hardware.is_in_use(domain):
        for found in _unconfirmed(scope.db, node, [domain]):
            if found.kind is DifferenceKind.HARDWARE:
                record_hardware(scope, found, by)


def with_hardware_first(found: Sequence[DomainDifference]) -> list[DomainDifference]:
    """The ledger chooses for a domain that lacks its hardware, and must know by then what the others have."""
    return sorted(found, key=lambda difference: not (difference.domain and difference.domain.hardware))


def _as_read(entry: ExpectedInstance) -> InstanceChange:
    return InstanceChange(uuid=entry.uuid, states={entry.state}, as_of_us=entry.updated_at_us)


def _events(
    node: ComparedNode, uuid: str, message: str, payload: Mapping[str, object], by: str = ""
) -> tuple[Event, ...]:
    return (
        Event("instance", uuid, message, payload, "warning", by),
        Event("node", node.name, message, {**payload, "instance": uuid}, "warning", by),
    )


@node_call("domains.nodes")
def compared_nodes(scope: NodeScope, node_ids: list[int]) -> list[ComparedNode]:
    scope.require(*node_ids)
    return observed_domains.nodes(scope.db, set(node_ids)) if node_ids else []


def _node(scope: NodeScope, node_id: int) -> ComparedNode:
    if found := scope.call(compared_nodes, [node_id]):
        return found[0]
    raise NodeNotFound("the node was removed")


@node_call("domains.compare")
def compare_domains(scope: NodeScope, node_id: int, domains: list[Domain]) -> Digests:
    """Return the differences that a second listing must confirm; see `differences`."""
    found = _unconfirmed(scope.db, _node(scope, node_id), domains)
    return {difference.uuid: difference.digest for difference in found if difference.kind is not DifferenceKind.FOREIGN}


@node_call("domains.confirm", Lane.SLOW)
def confirm_differences(scope: NodeScope, node_id: int, domains: list[Domain], suspected: Digests) -> None:
    """Correct or report the suspected differences that are unchanged in the second listing and in the ledger."""
    node = _node(scope, node_id)
    remaining: dict[str, str] = {}
    events: list[Event] = []
    for found in with_hardware_first(_unconfirmed(scope.db, node, domains)):
        if found.kind is DifferenceKind.FOREIGN or found.uuid not in suspected:
            continue
        if suspected[found.uuid] != found.digest:  # also in a repeated call, which is not the next comparison
            if node.reported.get(found.uuid) == found.kind:
                remaining[found.uuid] = found.kind
            continue
        # Otherwise a node could take any instance, with its user data, by claiming to have its domain.
        is_own = scope.allows((found.entry.charged_node or found.entry.recorded_node) if found.entry else None)
        try:
            is_corrected = is_own and _correct(scope, found)
            if is_own and found.domain and found.kind is not DifferenceKind.DATA_DISKS and found.disk_problems:
                follow_disks(scope, node, found.domain)
            if is_corrected:
                continue
        except (FleetError, ValueError) as error:
            _log.warning("domain.not_corrected", node=node.name, instance_id=found.uuid, reason=str(error))
        remaining[found.uuid] = found.kind
        if node.reported.get(found.uuid) != found.kind:
            payload = {"node": node.name, "difference": found.kind, "name": found.name[:NAME_CHARACTERS_MAX]}
            on_instance, on_node = _events(node, found.uuid, DIFFERS, payload)
            events += [on_instance, on_node] if is_own else [on_node]
    if remaining != node.reported:
        observed_domains.report(scope.db, node.node_id, remaining, events)


def _correct(scope: NodeScope, found: DomainDifference) -> bool:
    """Correct the ledger if the right value is certain, and return whether that happened."""
    if found.kind is DifferenceKind.DISK_SIZE:
        return record_disk_size(scope, found)
    if found.kind is DifferenceKind.DATA_DISKS:
        return record_data_disks(scope, found)
    ctx = scope.ctx
    node = found.node
    entry = found.entry
    domain = found.domain
    if entry is None or entry.state is InstanceState.DELETED:
        return False
    if domain is None:
        # A guest that was moved by hand keeps its charge for one interval, in which its new node finds it.
        is_due = entry.is_draft or node.reported.get(found.uuid) == found.kind
        return is_due and not entry.predates_worker and record_absent(ctx, node, entry)
    if found.kind is DifferenceKind.HARDWARE:
        return found_hardware.is_in_use(domain) and record_hardware(scope, found)
    if entry.charged_node not in {None, node.node_id} and not has_left(ctx, entry, domain):
        return False
    is_recorded = record_present(ctx, node, entry, domain)
    if is_recorded:
        follow_hardware(scope, node, domain)
    return is_recorded


def has_left(ctx: NodeAccess, entry: ExpectedInstance, here: Domain) -> bool:
    """Whether the guest has left the node that it is charged to; a second copy must not take the charge."""
    assert entry.charged_node is not None
    (source,) = observed_domains.nodes(ctx.database, [entry.charged_node])
    runs_here = here.state is DomainState.RUNNING
    try:
        domains = ask_domains(ctx, source.node_id, source.name)
    except FleetError:
        return runs_here and source.state == NodeState.MISSING
    there = next((domain for domain in domains if domain.uuid == here.uuid), None)
    # `virsh migrate` leaves the definition on the source by default.
    return there is None or (runs_here and there.state is DomainState.SHUT_OFF)
