"""After Galera has started without a member, the reconciler audits each node once, and records unknown guests.

It also removes the domain that a lost move has left on its destination. The workers correct all other differences
themselves (`domain_comparison.py`). Unlike after a restore, no boot and no address waits for a silent node: only
seconds are lost, and that node's host may never return.
"""

from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.checks import observed_domains
from fleet.ledger.db import galera_epoch
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import RECONCILER
from fleet.model.domains.domain import ComparedNode, DomainState
from fleet.model.domains.newer_record import is_later
from fleet.model.errors import Conflict, NotFound, WorkerUnavailable
from fleet.model.lifecycle import POWERED, OperationKind
from fleet.model.nodes.node import WITHOUT_DRIVER, NodeState
from fleet.model.operations.operation import KEEP_DISKS
from fleet.model.operations.operation_params import CleanParams
from fleet.services.audit import adopt
from fleet.services.audit.domain_differences import DifferenceKind, differences
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.node.domain_search import search
from fleet.services.operations.node.node_queries import ask_whole_domains
from fleet.telemetry import get_logger

POLL_SECONDS: Final = 5.0
ASKING_SECONDS: Final = 3.0  # no further node is asked afterwards, so that the reconciler keeps its lease

_log = get_logger(__name__)


def advance(ctx: Context) -> None:
    db = ctx.database
    cluster = galera_epoch.read(db)
    if cluster is None:
        return
    stored = summaries.get(db, Subject.LOST_WRITES)
    if stored is not None and stored.body["cluster"] == cluster:
        due = stored.body["node_ids"]
    else:
        due = [node.node_id for node in observed_domains.nodes(db) if node.backend not in WITHOUT_DRIVER]
        apply(
            db,
            [
                Plan(
                    events=(
                        Event("cluster", "cluster", "database started without a member", {}, "warning", by=RECONCILER),
                    )
                )
            ],
        )
        _store(ctx, cluster, due)
    if not due:
        return
    known = {node.node_id: node for node in observed_domains.nodes(db, due)}
    remaining = [node_id for node_id in due if node_id in known]
    deadline = ctx.elapsed() + ASKING_SECONDS
    for node_id in list(remaining):
        if known[node_id].state == NodeState.MISSING or ctx.elapsed() >= deadline:
            continue
        remaining.remove(node_id)
        try:
            _record_unknown_guests(ctx, known[node_id])
            is_done = _remove_second_domains(ctx, known[node_id])
        except (WorkerUnavailable, Conflict):
            is_done = False
        if not is_done:
            remaining.append(node_id)  # last, so that it delays no other node
    if remaining != due:
        _store(ctx, cluster, remaining)


def _store(ctx: Context, cluster: str, node_ids: list[int]) -> None:
    body = {"cluster": cluster, "node_ids": node_ids}
    ctx.database.unit(lambda conn: summaries.store(conn, Subject.LOST_WRITES, body))


def _record_unknown_guests(ctx: Context, node: ComparedNode) -> None:
    for found in differences(ctx.database, node, lambda: ask_whole_domains(ctx, node.node_id, node.name)):
        if found.kind is not DifferenceKind.NO_CHARGE or found.entry is not None or found.domain is None:
            continue
        try:
            namespace = adopt.namespace_of(found.domain)
            adopt.record_instance(ctx, nodes.get(ctx.database, node.name), found.domain, namespace, RECONCILER)
        except (Conflict, NotFound, ValueError) as error:  # its worker goes on reporting the difference
            _log.warning("lost_write.not_repaired", node=node.name, instance=found.uuid, reason=str(error))


def _remove_second_domains(ctx: Context, node: ComparedNode) -> bool:
    """Return whether none is left. A domain with a disk of its own may have the newer data, and stays for the admin."""
    db = ctx.database
    is_done = True
    for domain in ask_whole_domains(ctx, node.node_id, node.name):
        is_idle = domain.owned and not domain.adopted and domain.state is DomainState.SHUT_OFF
        instance = instances.get(db, domain.uuid) if is_idle else None
        if instance is None or instance.node_id == node.node_id or is_later(domain.record, instance.revision):
            continue
        if not migration.pools_seen(db, instance.uuid, node.node_id).issuperset(disk.pool for disk in domain.disks):
            continue
        if not (_rests_on_its_node(ctx, instance) and submit(ctx, _removal(ctx, node, instance))):
            is_done = False
    return is_done


def _rests_on_its_node(ctx: Context, instance: InstanceView) -> bool:
    db = ctx.database
    if instance.node_id is None or instance.state not in POWERED or operations.unfinished(db, instance.uuid):
        return False
    homes = [home for home in observed_domains.nodes(db, [instance.node_id]) if home.state == NodeState.ACTIVE]
    return bool(search(ctx, instance.uuid, homes).found)


def _removal(ctx: Context, node: ComparedNode, instance: InstanceView) -> Plan:
    """The clean-up names no pool, so it touches no disk."""
    clean_up = NewOperation(
        uuid=ctx.new_uuid(),
        kind=OperationKind.CLEAN,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=node.node_id,
        step=KEEP_DISKS,
        params=CleanParams(pools=[]).stored(),
        by=RECONCILER,
    )
    payload = {"instance": instance.uuid, "name": instance.name, "operation": clean_up.uuid}
    return Plan(
        changes=(InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us),),
        operation=clean_up,
        events=(Event("node", node.name, "domain delete requested", payload, "warning", by=RECONCILER),),
    )
