"""An operator's comparison of all nodes with the ledger, single repairs, and the rebuild after a database loss."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from fleet.ledger import updates
from fleet.ledger.checks import address_list, observed_domains
from fleet.ledger.networks import unknown_guests
from fleet.ledger.plan import Plan
from fleet.ledger.records import images, instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import NewOperation
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domain import ComparedNode, Domain
from fleet.model.errors import Conflict, NotFound, WorkerUnavailable
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.node import WITHOUT_DRIVER
from fleet.model.operation import KEEP_DISKS
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import NodeAccess
from fleet.services.base.notices import notify
from fleet.services.inventory import nodes
from fleet.services.leftovers import dropped_disks
from fleet.services.operations.clean import AUDITED, POOLS
from fleet.services.operations.node_queries import ask_whole_domains
from fleet.services.operations.submit import submit
from fleet.services.recovery import adopt, domain_comparison, found_disks
from fleet.services.recovery.domain_comparison import DifferenceKind, DomainDifference, differences, state_of

PARALLEL_NODES: Final = 8
FALSE_SIZES: Final = frozenset({DifferenceKind.DISK_SIZE, DifferenceKind.DATA_DISKS, DifferenceKind.HARDWARE})
CHANGED: Final = "the instance changed in the meantime; run the audit again"


@dataclass(frozen=True, slots=True)
class Audit:
    differences: Sequence[DomainDifference]
    unanswered: Mapping[str, str]  # the reason, by node name
    domains_with_addresses: Mapping[str, Sequence[Domain]] = field(default_factory=dict)  # by node name
    domains_without_image: Mapping[str, Sequence[Domain]] = field(default_factory=dict)  # likewise

    def one(self, wanted: str, node: str | None, *, has_domain: bool) -> DomainDifference:
        """Return the domain without a charge, or the charge without a domain, that an operator names."""
        others = [item for item in self.differences if item.kind not in FALSE_SIZES]
        among = [item for item in others if (item.domain is not None) is has_domain]
        return self._named(among, wanted, node, "domain without a charge" if has_domain else "charge without a domain")

    def false_size(self, wanted: str, node: str | None) -> DomainDifference:
        among = [item for item in self.differences if item.kind in FALSE_SIZES]
        return self._named(among, wanted, node, "instance with other hardware or a false disk size")

    def _named(self, among: Sequence[DomainDifference], wanted: str, node: str | None, what: str) -> DomainDifference:
        found = [item for item in among if wanted in {item.uuid, item.name} and node in {None, item.node.name}]
        if not found:
            silent = f"; no answer came from {', '.join(self.unanswered)}" if self.unanswered else ""
            raise NotFound(f"the audit lists no {what} named {wanted}{silent}")
        if len(found) > 1:
            listed = ", ".join(f"{item.uuid} on {item.node.name}" for item in found)
            raise Conflict(f"{wanted} is ambiguous: {listed}; give the uuid and --node")
        return found[0]


def audit(ctx: NodeAccess, node: str | None = None) -> Audit:
    """Ask one node, or all that can have a worker, and compare; change nothing."""
    unanswered: dict[str, str] = {}
    with_addresses: dict[str, list[Domain]] = {}
    without_image: dict[str, list[Domain]] = {}
    unlinked = images.unlinked_instances(ctx.database)

    def domains_of(asked: ComparedNode) -> Sequence[Domain]:
        domains = ask_whole_domains(ctx, asked.node_id, asked.name)
        with_addresses[asked.name] = list(filter(_has_addresses, domains))
        without_image[asked.name] = [domain for domain in domains if unlinked.get(domain.uuid) == asked.node_id]
        return domains

    def compare(asked: ComparedNode) -> list[DomainDifference]:
        try:
            return differences(ctx.database, asked, partial(domains_of, asked))
        except (WorkerUnavailable, Conflict) as error:
            unanswered[asked.name] = error.detail
            return []

    known = observed_domains.nodes(ctx.database, None if node is None else [nodes.get(ctx.database, node).node_id])
    if not known:
        raise Conflict("no node is registered; register the nodes first (`fleet node register`)")
    with ThreadPoolExecutor(PARALLEL_NODES) as pool:
        parts = list(pool.map(compare, [asked for asked in known if node or asked.backend not in WITHOUT_DRIVER]))
    found = [difference for part in parts for difference in part]
    return Audit(
        differences=found,
        unanswered=dict(sorted(unanswered.items())),
        domains_with_addresses=with_addresses,
        domains_without_image=without_image,
    )


def adopt_domain(ctx: NodeAccess, found: DomainDifference, by: str) -> list[str]:
    """Charge a domain to its node, as a new instance if the ledger has none. Return notes for the operator."""
    found = _after_taking_record(ctx, found)
    notes = []
    entry = found.entry
    domain = found.domain
    assert domain is not None
    if entry is None or entry.state is InstanceState.DELETED or not domain.owned:
        adopt.adopt(ctx, found.node.name, found.uuid, by=by)
    elif domain_comparison.record_present(ctx, found.node, entry, domain, by):
        domain_comparison.follow_hardware(NodeScope(ctx.database), found.node, domain, by)
        if found.disk_problems:
            notes = _set_aside_missing(ctx, found, by)
            domain_comparison.follow_disks(NodeScope(ctx.database), found.node, domain, by, drops_missing=True)
    else:
        raise Conflict(CHANGED)
    notify(ctx, found.node.node_id)
    return notes


def _after_taking_record(ctx: NodeAccess, found: DomainDifference) -> DomainDifference:
    """A correction raises the revision, after which the worker would overwrite a newer record."""
    db = ctx.database
    instance = instances.get(db, found.uuid)
    if instance is None or found.entry is None or found.domain is None:
        return found
    if instance.updated_at_us != found.entry.updated_at_us or not updates.is_behind(db, instance, found.domain.record):
        return found
    updates.take_record(db, found.uuid, found.domain.record)
    entry = observed_domains.entries(db, found.node.node_id, [found.uuid])[found.uuid]
    if entry.is_exempt:
        raise Conflict(CHANGED)
    return replace(found, entry=entry)


def release_charge(ctx: NodeAccess, found: DomainDifference, by: str) -> None:
    """Release a charge without a domain, also one that the workers never release."""
    assert found.entry is not None
    if not domain_comparison.record_absent(ctx, found.node, found.entry, by):
        raise Conflict(CHANGED)


def correct_size(ctx: NodeAccess, found: DomainDifference, by: str) -> list[str]:
    """Make the ledger follow the domain's disks or hardware, which stay as they are. Return notes for the operator."""
    found = _after_taking_record(ctx, found)
    if found.kind is DifferenceKind.DATA_DISKS:
        return _correct_data_disks(ctx, found, by)
    record = domain_comparison.record_disk_size
    if found.kind is DifferenceKind.HARDWARE:
        if found.domain is None or not found.domain.hardware:
            raise Conflict(f"{found.name} runs without its hardware; stop and start it, and it gets what it holds")
        record = domain_comparison.record_hardware
    if not record(NodeScope(ctx.database), found, by):
        raise Conflict(CHANGED)
    notify(ctx, found.node.node_id)
    return []


def _set_aside_missing(ctx: NodeAccess, found: DomainDifference, by: str) -> list[str]:
    assert found.domain is not None
    assert found.entry is not None
    missing = found_disks.missing(found.entry.data_disks, found.entry.unconfirmed_disks, found.domain)
    return dropped_disks.set_aside(ctx, found.node.node_id, found.uuid, missing, by)


def _correct_data_disks(ctx: NodeAccess, found: DomainDifference, by: str) -> list[str]:
    assert found.domain is not None
    notes = _set_aside_missing(ctx, found, by)
    if domain_comparison.record_data_disks(NodeScope(ctx.database), found, by, drops_missing=True):
        notify(ctx, found.node.node_id)
    elif 0 in found.domain.real_data_disks_gb.values():
        remedy = "put the file back, restore a snapshot, or give the disk up with `fleet instance disk remove`"
        raise Conflict(f"instance {found.name}: {'; '.join(found.disk_problems)}; {remedy}")
    else:
        raise Conflict(CHANGED)
    return notes


def delete_domain(ctx: NodeAccess, whole: Audit, found: DomainDifference, by: str) -> NewOperation:
    """Have the node delete a domain without a charge. `whole` is the audit of all nodes."""
    entry = found.entry
    domain = found.domain
    assert domain is not None
    if found.kind is DifferenceKind.FOREIGN:
        raise Conflict(f"fleet did not make domain {found.name}; adopt it first, or remove it with virsh")
    others = {other.kind for other in whole.differences if other.uuid == found.uuid and other is not found}
    is_live = entry is not None and entry.state is not InstanceState.DELETED
    if is_live and (found.kind is not DifferenceKind.CHARGED_ELSEWHERE or DifferenceKind.NO_DOMAIN in others):
        raise Conflict(f"this is the only domain of instance {found.name}; use --adopt, then delete the instance")
    # A copy on another node may use the same disks.
    keeps_disks = domain.adopted or is_live or others or (entry is None and whole.unanswered)
    step = KEEP_DISKS if keeps_disks else ""
    params: dict[str, Any] = {AUDITED: True}
    if domain.data_disks or domain.pool != DEFAULT_POOL:
        params[POOLS] = list(domain.pools)
    clean = NewOperation(
        uuid=ctx.new_uuid(),
        kind=OperationKind.CLEAN,
        instance_uuid=found.uuid,
        namespace=adopt.namespace_of(domain),
        node_id=found.node.node_id,
        step=step,
        params=params,
    )
    payload = {"instance": found.uuid, "name": found.name, "operation": clean.uuid}
    plan = Plan(
        changes=() if entry is None else (InstanceChange(uuid=entry.uuid, as_of_us=entry.updated_at_us),),
        operation=clean,
        events=(Event("node", found.node.name, "domain delete requested", payload, "warning", by),),
    )
    if not submit(ctx, plan):
        raise Conflict(CHANGED)
    return clean


def rebuild(ctx: NodeAccess, whole: Audit, by: str, *, dry_run: bool) -> Iterator[dict[str, Any]]:
    """Charge each domain that is unknown, has moved or has other data disks, and yield a row about each."""
    copies: dict[str, list[tuple[DomainDifference, Domain]]] = defaultdict(list)
    for found in domain_comparison.with_hardware_first(whole.differences):
        if found.domain is not None and (_has_other_disks(found) or _needs_charge(ctx, found, found.domain)):
            copies[found.uuid].append((found, found.domain))
    incomplete = set(whole.unanswered)
    for places in copies.values():
        best = [(found, domain) for found, domain in places if domain.state.holds_capacity] or places
        for found, domain in best:
            namespace = adopt.namespace_of(domain)
            result = "would restore" if dry_run else "restored"
            note = ""
            if _has_other_disks(found):
                note = "; ".join(found.disk_problems)
            elif found.entry is not None:
                note = "the ledger had it on another node" if found.entry.charged_node else "it had no charge"
            elif adopt.image_id_of(ctx.database, domain) is None:
                note = _without_image(domain)
            if len(best) > 1:
                result = "skipped"
                note = "it is on several nodes; choose one with `fleet ctl audit-domains --adopt`"
            elif not dry_run:
                try:
                    if found.entry is None:
                        adopt.record_instance(ctx, nodes.get(ctx.database, found.node.name), domain, namespace, by)
                    elif _has_other_disks(found):
                        notes = _correct_data_disks(ctx, _after_taking_record(ctx, found), by)
                        note = "; ".join([note, *notes])
                    else:
                        notes = adopt_domain(ctx, found, by)
                        note = "; ".join([note, *notes])
                except (Conflict, NotFound, ValueError) as error:
                    result = "skipped"
                    note = str(error)
            if result == "skipped" and _has_addresses(domain):
                incomplete.add(found.node.name)
            yield _row(found.node.name, domain, result, note)
    yield from _link_later_images(ctx, whole, dry_run=dry_run)
    if not dry_run:
        incomplete |= _take_later_joins(ctx, whole)
        address_list.complete(ctx.database)
        unknown_guests.after_rebuild(ctx.database, incomplete)


def _link_later_images(ctx: NodeAccess, whole: Audit, *, dry_run: bool) -> Iterator[dict[str, Any]]:
    """An earlier rebuild may have recorded an instance before its image was added again."""
    for node, domains in sorted(whole.domains_without_image.items()):
        for domain in domains:
            image_id = adopt.image_id_of(ctx.database, domain)
            if image_id is not None:
                if not dry_run:
                    images.link(ctx.database, domain.uuid, image_id)
                yield _row(node, domain, "would restore" if dry_run else "restored", "its image is registered again")
            elif domain.image_sha256:
                yield _row(node, domain, "unchanged", _without_image(domain))


def _row(node: str, domain: Domain, result: str, note: str) -> dict[str, Any]:
    names = {"node": node, "uuid": domain.uuid, "name": domain.name, "namespace": adopt.namespace_of(domain)}
    return {**names, "state": str(state_of(domain)), "result": result, "note": note}


def _has_addresses(domain: Domain) -> bool:
    return bool(domain.request.get("interfaces") or domain.request.get("fixed_addresses"))


def _take_later_joins(ctx: NodeAccess, whole: Audit) -> set[str]:
    """A known guest may have joined a network after the backup. Return the nodes where the ledger stays behind."""
    db = ctx.database
    behind = set()
    for node, domains in whole.domains_with_addresses.items():
        for domain in domains:
            instance = instances.get(db, domain.uuid)
            if instance is None or instance.node != node or not updates.is_behind(db, instance, domain.record):
                continue
            if not updates.take_record(db, domain.uuid, domain.record):
                behind.add(node)
    return behind


def _without_image(domain: Domain) -> str:
    """Return what follows for an instance whose image the ledger does not know."""
    image = domain.request.get("image")
    if domain.image_sha256:
        remedy = f"add the file whose SHA-256 begins with {domain.image_sha256[:12]}, and rebuild again"
        return f"image {image} is not registered: the instance cannot migrate or be evacuated; {remedy}"
    if image and domain.own_disk:
        return f"image {image} is not registered: its disk needs none, but `evacuate --rebuild` gives it an empty one"
    return ""


def _has_other_disks(found: DomainDifference) -> bool:
    is_charged_here = found.entry is not None and found.entry.charged_node == found.node.node_id
    return is_charged_here and bool(found.disk_problems)


def _needs_charge(ctx: NodeAccess, found: DomainDifference, domain: Domain) -> bool:
    entry = found.entry
    if entry is not None and found.kind is DifferenceKind.CHARGED_ELSEWHERE:
        return domain_comparison.has_left(ctx, entry, domain)
    return found.kind is DifferenceKind.NO_CHARGE and (entry is None or entry.state is not InstanceState.DELETED)
