"""A worker reports its nodes' domains. The control plane corrects what is certain and reports the other differences.

`domain_differences.py` finds the differences, and `domain_corrections.py` writes the corrections.
"""

from typing import Annotated, Final

from pydantic import Field

from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.observed_domains import ExpectedInstance
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import surveys
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import ComparedNode, Domain, DomainState
from fleet.model.domains.newer_record import is_later
from fleet.model.errors import FleetError, NodeNotFound
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.node import NodeState
from fleet.services.audit import found_hardware
from fleet.services.audit.domain_corrections import (
    events_of,
    follow_disks,
    follow_hardware,
    record_absent,
    record_data_disks,
    record_disk_size,
    record_hardware,
    record_present,
    with_hardware_first,
)
from fleet.services.audit.domain_differences import DifferenceKind, DomainDifference, unconfirmed_differences
from fleet.services.base.calls import NodeCallLane, NodeScope, node_call
from fleet.services.base.context import NodeAccess
from fleet.services.operations.node.node_queries import ask_domains
from fleet.telemetry import get_logger

NAME_CHARACTERS_MAX: Final = 255
DIFFERS: Final = "domain differs from the ledger"

Digests = dict[Annotated[str, Field(max_length=36)], str]  # of differences, by uuid
_log = get_logger(__name__)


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
    found = unconfirmed_differences(scope.db, _node(scope, node_id), domains)
    return {difference.uuid: difference.digest for difference in found if difference.kind is not DifferenceKind.FOREIGN}


@node_call("domains.confirm", NodeCallLane.SLOW)
def confirm_differences(scope: NodeScope, node_id: int, domains: list[Domain], suspected: Digests) -> None:
    """Correct or report the suspected differences that are unchanged in the second listing and in the ledger."""
    node = _node(scope, node_id)
    remaining: dict[str, str] = {}
    events: list[Event] = []
    for found in with_hardware_first(unconfirmed_differences(scope.db, node, domains)):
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
                follow_disks(scope, node, found.domain, by=FLEET)
            if is_corrected:
                continue
        except (FleetError, ValueError) as error:
            _log.warning("domain.not_corrected", node=node.name, instance_id=found.uuid, reason=str(error))
        remaining[found.uuid] = found.kind
        if found.kind is DifferenceKind.CHARGED_ELSEWHERE and found.domain and _is_newer(scope.db, found.domain):
            surveys.doubt(scope.db, found.uuid, [node.node_id])
        if node.reported.get(found.uuid) != found.kind:
            payload = {"node": node.name, "difference": found.kind, "name": found.name[:NAME_CHARACTERS_MAX]}
            on_instance, on_node = events_of(node, found.uuid, DIFFERS, payload, by=FLEET)
            events += [on_instance, on_node] if is_own else [on_node]
    if remaining != node.reported:
        observed_domains.report(scope.db, node.node_id, remaining, events)


def _correct(scope: NodeScope, found: DomainDifference) -> bool:
    """Correct the ledger if the right value is certain, and return whether that happened."""
    if found.kind is DifferenceKind.DISK_SIZE:
        return record_disk_size(scope, found, by=FLEET)
    if found.kind is DifferenceKind.DATA_DISKS:
        return record_data_disks(scope, found, by=FLEET)
    ctx = scope.ctx
    node = found.node
    entry = found.entry
    domain = found.domain
    if entry is None or entry.state is InstanceState.DELETED:
        return False
    if domain is None:
        # A guest that was moved by hand keeps its charge for one interval, in which its new node finds it.
        is_due = entry.is_draft or node.reported.get(found.uuid) == found.kind
        return is_due and not entry.predates_worker and record_absent(ctx, node, entry, by=FLEET)
    if found.kind is DifferenceKind.HARDWARE:
        return found_hardware.is_in_use(domain) and record_hardware(scope, found, by=FLEET)
    if entry.charged_node not in {None, node.node_id} and not has_left(ctx, entry, domain):
        return False
    is_recorded = record_present(ctx, node, entry, domain, by=FLEET)
    if is_recorded:
        follow_hardware(scope, node, domain, by=FLEET)
    return is_recorded


def _is_newer(db: Database, domain: Domain) -> bool:
    """Whether the domain shows that the ledger was restored."""
    instance = instances.get(db, domain.uuid)
    return instance is not None and is_later(domain.record, instance.revision)


def has_left(ctx: NodeAccess, entry: ExpectedInstance, here: Domain) -> bool:
    """Whether the guest has left the node that it is charged to; a second copy must not take the charge."""
    assert entry.charged_node is not None
    (source,) = observed_domains.nodes(ctx.database, [entry.charged_node])
    is_current = here.state is DomainState.RUNNING or _is_newer(ctx.database, here)
    try:
        domains = ask_domains(ctx, source.node_id, source.name)
    except FleetError:
        return is_current and source.state == NodeState.MISSING
    there = next((domain for domain in domains if domain.uuid == here.uuid), None)
    # `virsh migrate` leaves the definition on the source by default.
    return there is None or (is_current and there.state is DomainState.SHUT_OFF)
