"""An operator's repair of one difference that an audit has found."""

from dataclasses import replace
from typing import Final

from fleet.ledger import updates
from fleet.ledger.checks import observed_domains
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import NewOperation
from fleet.model.access.actor import Actor
from fleet.model.disks import DEFAULT_POOL
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operations.operation import KEEP_DISKS
from fleet.model.operations.operation_params import CleanParams
from fleet.services.audit import adopt, domain_corrections, found_disks
from fleet.services.audit.domain_audit import Audit
from fleet.services.audit.domain_differences import DifferenceKind, DomainDifference
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import NodeAccess
from fleet.services.base.notices import notify
from fleet.services.leftovers import dropped_disks
from fleet.services.operations.engine.submit import submit

CHANGED: Final = "the instance changed in the meantime; run the audit again"


def adopt_domain(ctx: NodeAccess, found: DomainDifference, by: Actor) -> list[str]:
    """Charge a domain to its node, as a new instance if the ledger has none. Return notes for the operator."""
    found = after_taking_record(ctx, found)
    notes = []
    entry = found.entry
    domain = found.domain
    assert domain is not None
    if entry is None or entry.state is InstanceState.DELETED or not domain.owned:
        adopt.adopt(ctx, found.node.name, found.uuid, by=by)
    elif domain_corrections.record_present(ctx, found.node, entry, domain, by):
        domain_corrections.follow_hardware(NodeScope(ctx.database), found.node, domain, by)
        if found.disk_problems:
            notes = _set_aside_missing(ctx, found, by)
            domain_corrections.follow_disks(NodeScope(ctx.database), found.node, domain, by, drops_missing=True)
    else:
        raise Conflict(CHANGED)
    notify(ctx, found.node.node_id)
    return notes


def after_taking_record(ctx: NodeAccess, found: DomainDifference) -> DomainDifference:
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


def release_charge(ctx: NodeAccess, found: DomainDifference, by: Actor) -> None:
    """Release a charge without a domain, also one that the workers never release."""
    assert found.entry is not None
    if not domain_corrections.record_absent(ctx, found.node, found.entry, by):
        raise Conflict(CHANGED)


def correct_size(ctx: NodeAccess, found: DomainDifference, by: Actor) -> list[str]:
    """Make the ledger follow the domain's disks or hardware, which stay as they are. Return notes for the operator."""
    found = after_taking_record(ctx, found)
    if found.kind is DifferenceKind.DATA_DISKS:
        return correct_data_disks(ctx, found, by)
    record = domain_corrections.record_disk_size
    if found.kind is DifferenceKind.HARDWARE:
        if found.domain is None or not found.domain.hardware:
            raise Conflict(f"{found.name} runs without its hardware; stop and start it, and it gets what it holds")
        record = domain_corrections.record_hardware
    if not record(NodeScope(ctx.database), found, by):
        raise Conflict(CHANGED)
    notify(ctx, found.node.node_id)
    return []


def _set_aside_missing(ctx: NodeAccess, found: DomainDifference, by: Actor) -> list[str]:
    assert found.domain is not None
    assert found.entry is not None
    missing = found_disks.missing(found.entry.data_disks, found.entry.unconfirmed_disks, found.domain)
    return dropped_disks.set_aside(ctx, found.node.node_id, found.uuid, missing, by)


def correct_data_disks(ctx: NodeAccess, found: DomainDifference, by: Actor) -> list[str]:
    assert found.domain is not None
    notes = _set_aside_missing(ctx, found, by)
    if domain_corrections.record_data_disks(NodeScope(ctx.database), found, by, drops_missing=True):
        notify(ctx, found.node.node_id)
    elif found.domain.lacks_root_file:
        remedy = "put the file back, or restore a snapshot"
        raise Conflict(f"instance {found.name}: {'; '.join(found.disk_problems)}; {remedy}")
    elif 0 in found.domain.real_data_disks_gb.values():
        remedy = "put the file back, restore a snapshot, or give the disk up with `fleet instance disk remove`"
        raise Conflict(f"instance {found.name}: {'; '.join(found.disk_problems)}; {remedy}")
    else:
        raise Conflict(CHANGED)
    return notes


def delete_domain(ctx: NodeAccess, whole: Audit, found: DomainDifference, by: Actor) -> NewOperation:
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
    names_pools = domain.data_disks or domain.pool != DEFAULT_POOL
    params = CleanParams(audited=True, pools=list(domain.pools) if names_pools else None)
    clean = NewOperation(
        uuid=ctx.new_uuid(),
        kind=OperationKind.CLEAN,
        instance_uuid=found.uuid,
        namespace=adopt.namespace_of(domain),
        node_id=found.node.node_id,
        step=step,
        params=params.stored(),
        by=by,
    )
    payload = {"instance": found.uuid, "name": found.name, "operation": clean.uuid}
    plan = Plan(
        changes=() if entry is None else (InstanceChange(uuid=entry.uuid, as_of_us=entry.updated_at_us),),
        operation=clean,
        events=(Event("node", found.node.name, "domain delete requested", payload, "warning", by=by),),
    )
    if not submit(ctx, plan):
        raise Conflict(CHANGED)
    return clean
