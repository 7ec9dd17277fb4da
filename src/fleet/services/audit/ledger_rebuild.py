"""Rebuilds the ledger's instances from an audit of all nodes, after the database was lost or restored."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from fleet.ledger import updates
from fleet.ledger.checks import address_list
from fleet.ledger.networks import unknown_guests
from fleet.ledger.records import cdroms, images, instances
from fleet.model.access.actor import Actor
from fleet.model.domains.domain import Domain
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState
from fleet.services.audit import adopt, domain_comparison, domain_corrections
from fleet.services.audit.domain_audit import Audit, has_addresses
from fleet.services.audit.domain_corrections import state_of
from fleet.services.audit.domain_differences import DifferenceKind, DomainDifference
from fleet.services.audit.domain_repairs import adopt_domain, after_taking_record, correct_data_disks
from fleet.services.base.context import NodeAccess
from fleet.services.inventory import nodes


def rebuild(ctx: NodeAccess, whole: Audit, by: Actor, *, dry_run: bool) -> Iterator[dict[str, Any]]:
    """Charge each domain that is unknown, has moved or has other data disks, and yield a row about each."""
    copies: dict[str, list[tuple[DomainDifference, Domain]]] = defaultdict(list)
    for found in domain_corrections.with_hardware_first(whole.differences):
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
                        notes = correct_data_disks(ctx, after_taking_record(ctx, found), by)
                        note = "; ".join([note, *notes])
                    else:
                        notes = adopt_domain(ctx, found, by)
                        note = "; ".join([note, *notes])
                except (Conflict, NotFound, ValueError) as error:
                    result = "skipped"
                    note = str(error)
            if result == "skipped" and has_addresses(domain):
                incomplete.add(found.node.name)
            yield _row(found.node.name, domain, result, note)
    yield from _link_later_images(ctx, whole, dry_run=dry_run)
    yield from _link_later_cdroms(ctx, dry_run=dry_run)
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


def _link_later_cdroms(ctx: NodeAccess, *, dry_run: bool) -> Iterator[dict[str, Any]]:
    db = ctx.database
    for uuid, iso_names in cdroms.unlinked(db).items():
        instance = instances.get(db, uuid)
        if instance is None:
            continue
        known = cdroms.ids_named(db, iso_names)
        missing = [name for drive, name in enumerate(iso_names, start=1) if name and drive not in known]
        result = "unchanged"
        note = "its ISO is registered again"
        if missing:
            note = f"add the ISO {' and '.join(missing)} again and repeat this, or eject it"
        if known != cdroms.inserted_ids(db, uuid):
            result = "would restore" if dry_run else "restored"
            if not dry_run:
                cdroms.link(db, uuid)
        names = {"node": instance.node, "uuid": uuid, "name": instance.name, "namespace": instance.namespace}
        yield {**names, "state": str(instance.state), "result": result, "note": note}


def _row(node: str, domain: Domain, result: str, note: str) -> dict[str, Any]:
    names = {"node": node, "uuid": domain.uuid, "name": domain.name, "namespace": adopt.namespace_of(domain)}
    return {**names, "state": str(state_of(domain)), "result": result, "note": note}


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
        remedy = "for `evacuate --rebuild`, add it and rebuild again"
        return f"image {image} is not registered: its disk needs none; {remedy}"
    return ""


def _has_other_disks(found: DomainDifference) -> bool:
    is_charged_here = found.entry is not None and found.entry.charged_node == found.node.node_id
    return is_charged_here and bool(found.disk_problems)


def _needs_charge(ctx: NodeAccess, found: DomainDifference, domain: Domain) -> bool:
    entry = found.entry
    if entry is not None and found.kind is DifferenceKind.CHARGED_ELSEWHERE:
        return domain_comparison.has_left(ctx, entry, domain)
    return found.kind is DifferenceKind.NO_CHARGE and (entry is None or entry.state is not InstanceState.DELETED)
