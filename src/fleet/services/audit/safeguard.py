"""Judges destructive work that its worker doubts (`agent/engine/safeguard.py`). Each call returns None if it may go on.

| finding                                                   | the operation | the ledger                               |
|-----------------------------------------------------------|---------------|------------------------------------------|
| the domain's record is newer                              | fails         | takes the record                         |
| a clean-up finds a domain that the instance's node lacks  | fails         | stays, for a rebuild                     |
| another node has the domain                               | fails         | follows the guest, on the same storage   |
| an evacuation finds its guest running on a third node     | fails         | stays, for a rebuild                     |
| a boot or an evacuation finds a newer copy elsewhere      | waits         | has that node surveyed                   |
| a node that has marked or reported the guest is silent    | waits         |                                          |
| no domain is found, and a restore awaits a node's answer  | waits         |                                          |

The ledger takes no record while destructive work is open. So each outdated operation meets the old revision.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger import updates
from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes import abilities, surveys
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import FLEET
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.domain import ComparedNode, Domain, DomainState
from fleet.model.domains.newer_record import DESTRUCTIVE_KINDS, is_later
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.nodes.node import WITHOUT_DRIVER, NodeState
from fleet.model.operations.operation import CHANGING_STEP, REPLACING_STEP, WorkResult
from fleet.model.operations.operation_params import CleanParams
from fleet.services.audit import domain_corrections, survey
from fleet.services.base.calls import NodeCallLane, NodeScope
from fleet.services.base.notices import notify
from fleet.services.operations.boot import second_copies
from fleet.services.operations.engine import undo
from fleet.services.operations.engine.held_operation import HeldOperation, operation_call
from fleet.services.operations.node.domain_search import Sighting, nodes_sharing, search
from fleet.storage.markers import marker_key

SILENCE_SECONDS: Final = 15.0
# Late creates and evacuations come in bursts, so only a small fleet is asked without a sign of the domain.
UNSUSPECTED_NODES_MAX: Final = 32
REFUSED: Final = "outdated work refused"
_KEPT: Final = "as after a restore of the database, so its disks stay"
_REPEAT: Final = "check the instance, and repeat the request if you still want it"
_REBUILD: Final = "the admin can correct the ledger with `fleet ctl rebuild-ledger` or `fleet ctl audit-domains`"


@operation_call("safeguard.record", *DESTRUCTIVE_KINDS, lane=NodeCallLane.SLOW)
def check_record(operation: HeldOperation, domain: Domain) -> WorkResult | None:
    leased = operation.leased
    instance = operation.instance()
    if leased.kind is OperationKind.CLEAN:
        is_outdated = _is_outdated_clean_up(operation, instance, domain)
    else:
        is_outdated = instance is None or updates.is_behind(operation.db, instance, domain.record)
    if not is_outdated:
        return None
    is_here = leased.charged_node_id == leased.node_id
    why = f"the guest's domain is newer than the ledger, {_KEPT}; {_REPEAT if is_here else _REBUILD}"
    state = domain_corrections.state_of(domain) if is_here else InstanceState.ERROR
    result = _refuse(operation, why, state, is_replay=is_later(domain.record, leased.revision))
    if instance is not None and instance.node_id == leased.node_id:
        updates.take_record(operation.db, operation.instance_uuid, domain.record)
    return result


def _is_outdated_clean_up(operation: HeldOperation, instance: InstanceView | None, domain: Domain) -> bool:
    stored = operations.get(operation.db, operation.leased.uuid)
    if stored is None or is_later(domain.record, stored.created_at):
        return True
    if instance is None or CleanParams.of(stored.params).audited:
        return False
    return is_later(domain.record, instance.revision) or _is_missing_on_its_node(operation, instance)


def _is_missing_on_its_node(operation: HeldOperation, instance: InstanceView) -> bool:
    """The record of a guest that has just moved, or that an earlier release has moved, does not show the move."""
    if instance.state not in POWERED or instance.node_id is None:
        return False
    answers = search(operation.ctx, instance.uuid, observed_domains.nodes(operation.db, [instance.node_id]))
    if answers.found or answers.silent or migration.reservation(operation.db, instance.uuid):
        return False
    if instance.disk_move and any(other.discards_memory for other in operation.unfinished()):
        return False  # its node is defining it anew (`stale_target.py`)
    now = operation.instance()  # a move or a delete may have taken the domain meanwhile
    return now is not None and now.state in POWERED and now.node_id == instance.node_id


@operation_call(
    "safeguard.other_nodes", OperationKind.CREATE, OperationKind.REVIVE, *DESTRUCTIVE_KINDS, lane=NodeCallLane.SLOW
)
def check_other_nodes(
    operation: HeldOperation, marks: Mapping[str, Sequence[str]], *, has_domain: bool
) -> WorkResult | None:
    """`marks` is the result of the driver's `foreign_markers`."""
    uuid = operation.instance_uuid
    instance = operation.instance()
    keys = {key for of_pool in marks.values() for key in of_pool}
    marker_ids = _nodes_with_keys(operation, keys)
    if has_domain and marker_ids and len(marker_ids) == len(keys):
        nodes = observed_domains.nodes(operation.db, marker_ids)
    else:
        nodes = _possible_hosts(operation, instance, marks.keys())
    stale_ids = _nodes_with_stale_domain(operation, instance)
    answers = search(operation.ctx, uuid, nodes)
    revision = instance.revision if instance else 0
    users = [
        seen for seen in answers.found if seen.node.node_id not in stale_ids or is_later(seen.domain.record, revision)
    ]
    if users:
        follows = not has_domain and len(users) == 1 and _may_follow(operation, instance, users[0].node)
        why = f"node {users[0].node.name} has the guest's domain, so its disks stay; {_REPEAT if follows else _REBUILD}"
        is_here = has_domain and operation.leased.charged_node_id == operation.leased.node_id
        state = InstanceState.STOPPED if is_here else InstanceState.ERROR  # the worker reports a guest that runs
        result = _refuse(operation, why, state, is_replay=is_later(users[0].domain.record, revision))
        if follows:
            _follow(operation, users[0])
        return result
    # A migration's destination replaces the source's marker, so after a restore a lone own marker proves nothing.
    unsurveyed_ids = _unsurveyed_nodes(operation) if marks and not keys and not has_domain else set()
    for node in answers.silent:
        # A failed migration leaves its destination's marker, and the death of that node must not block the guest.
        has_marked = node.node_id in marker_ids and not (has_domain and node.state == NodeState.MISSING)
        may_have_domain = has_marked or uuid in node.reported or node.node_id in unsurveyed_ids
        if node.node_id not in stale_ids and may_have_domain:
            why = f"waits for an answer from node {node.name}, which may have the guest's domain"
            if operation.leased.kind not in {OperationKind.DELETE, OperationKind.CLEAN} and operation.interruption():
                return _refuse(operation, f"it was ended while it {why}", InstanceState.ERROR, is_replay=False)
            return operation.wait(why, SILENCE_SECONDS)
    return None


@operation_call("safeguard.evacuation", OperationKind.EVACUATE, lane=NodeCallLane.SLOW)
def check_evacuation(operation: HeldOperation) -> WorkResult | None:
    """The guest may have left the dead node since the backup. No silent node holds a recovery up."""
    instance = operation.instance()
    if instance is None or not instance.guest:
        return None
    found = _copies_elsewhere(operation, _nodes_with_stale_domain(operation, instance))
    has_rival = _doubt_if_rival(operation, found)
    for seen in found:
        if seen.domain.state is DomainState.RUNNING:
            why = f"the guest runs on node {seen.node.name} already; {_REBUILD}"
            return _refuse(operation, why, InstanceState.LOST, is_replay=True)
    return second_copies.wait(operation, second_copies.NOT_ASKED) if has_rival else None


@operation_call("safeguard.boot", OperationKind.START, lane=NodeCallLane.SLOW)
def check_boot(operation: HeldOperation) -> WorkResult | None:
    """The guest may have been evacuated while its host was off. No silent node holds a boot up.

    This finds a restore that the ledger cannot see, such as the rollback of the database's virtual machine.
    """
    if _doubt_if_rival(operation, _copies_elsewhere(operation, ())):
        return second_copies.wait(operation, second_copies.NOT_ASKED)
    return None


def _copies_elsewhere(operation: HeldOperation, skipped_ids: Collection[int]) -> Sequence[Sighting]:
    uuid = operation.instance_uuid
    others = [node for node in observed_domains.nodes(operation.db) if node.node_id != operation.leased.node_id]
    hypervisors = [node for node in others if node.node_id not in skipped_ids and node.backend not in WITHOUT_DRIVER]
    if len(hypervisors) > UNSUSPECTED_NODES_MAX:
        hypervisors = [node for node in hypervisors if uuid in node.reported]
    return search(operation.ctx, uuid, hypervisors).found


def _doubt_if_rival(operation: HeldOperation, found: Sequence[Sighting]) -> bool:
    uuid = operation.instance_uuid
    rival_ids = []
    for seen in found:
        expected = surveys.expectations(operation.db, seen.node.node_id, [uuid]).get(uuid)
        if expected is not None and survey.is_rival(seen.domain, expected):
            rival_ids.append(seen.node.node_id)
    if rival_ids:
        surveys.doubt(operation.db, uuid, rival_ids)
    return bool(rival_ids)


def _nodes_with_keys(operation: HeldOperation, keys: Collection[str]) -> set[int]:
    nodes = abilities.listing(operation.db) if keys else []
    return {node.node_id for node in nodes if node.endpoint and marker_key(node.endpoint.uri) in keys}


def _unsurveyed_nodes(operation: HeldOperation) -> set[int]:
    if not surveys.is_unconfirmed(operation.db, operation.instance_uuid):
        return set()
    return {node.node_id for node in surveys.unfinished(operation.db) if node.survey is surveys.SurveyState.DUE}


def _possible_hosts(
    operation: HeldOperation, instance: InstanceView | None, shared_pools: Collection[str]
) -> list[ComparedNode]:
    """A guest with local disks can be on any node. Its delete would remove no disk, but leave it without an owner."""
    node_id = operation.leased.node_id
    is_revival = operation.leased.kind is OperationKind.REVIVE  # its guest may have moved to local disks
    if shared_pools and not is_revival:
        return nodes_sharing(operation.db, node_id, shared_pools)
    others = [node for node in observed_domains.nodes(operation.db) if node.node_id != node_id]
    hypervisors = [node for node in others if node.backend not in WITHOUT_DRIVER]
    if operation.leased.kind is OperationKind.CREATE and len(hypervisors) <= UNSUSPECTED_NODES_MAX:
        return hypervisors  # a comparison skips an instance with an open create
    if is_revival or (instance is not None and instance.guest):
        return hypervisors  # no comparison may have seen the loss of this real guest yet
    return [node for node in others if operation.instance_uuid in node.reported]


def _nodes_with_stale_domain(operation: HeldOperation, instance: InstanceView | None) -> set[int]:
    """The removal of these domains is recorded. If they counted, two clean-ups would refuse each other."""
    removals = {OperationKind.CLEAN, OperationKind.DELETE}
    open_operations = operations.all_open(operation.db, operation.instance_uuid)
    node_ids = {other.node_id for other in open_operations if other.kind in removals}
    if instance is not None and instance.state is InstanceState.LOST and instance.node_id is not None:
        node_ids.add(instance.node_id)
    return node_ids


def _refuse(operation: HeldOperation, why: str, state: InstanceState, *, is_replay: bool) -> WorkResult:
    """End the operation, and leave its node as it is. An instance that it was deleting gets `state`."""
    leased = operation.leased
    uuid = operation.instance_uuid
    plan = Plan()
    match leased.kind:
        case OperationKind.DELETE:
            error = why if state is InstanceState.ERROR else f"its delete failed: {why}"
            plan = Plan(changes=(operation.change(states={InstanceState.DELETING}, to_state=state, error=error),))
        case OperationKind.CREATE | OperationKind.FORK:  # the comparison of domains gives it its real state
            failed = operation.change(states={InstanceState.CREATING}, to_state=InstanceState.ERROR, error=why)
            plan = Plan(changes=(failed,))
        case OperationKind.EVACUATE:
            reservation = migration.reservation(operation.db, uuid)
            if reservation is not None and reservation.holder == leased.uuid:
                plan = undo.abort_move(reservation, why, undo.Leftovers.UNTOUCHED)
        case OperationKind.CLEAN:
            pass
        case _ if is_replay:  # a repair would make a disk anew that was removed since
            plan = Plan(changes=(operation.change(unconfirmed_disks=()),))
        case _:
            plan = _disks_as_before(operation)
    payload = {"instance": uuid, "operation": leased.uuid, "kind": str(leased.kind), "error": why}
    event = Event("node", leased.node or "", REFUSED, payload, "warning", by=FLEET)
    result = operation.end(OperationState.FAILED, why, replace(plan, events=(*plan.events, event)), is_replay=is_replay)
    notify(operation.ctx, leased.node_id)
    return result


def _disks_as_before(operation: HeldOperation) -> Plan:
    instance = operation.instance()
    stored = operations.get(operation.db, operation.leased.uuid)
    if instance is None or stored is None or stored.step in {CHANGING_STEP, REPLACING_STEP}:
        return Plan()
    if stored.kind is OperationKind.RESTORE:
        return undo.disks_before_restore(operation.db, instance, stored)
    if stored.kind in {OperationKind.ADD_DISK, OperationKind.RESIZE_DISK}:
        return undo.disk_as_before(operation.db, instance, stored)
    return Plan()


def _may_follow(operation: HeldOperation, instance: InstanceView | None, host: ComparedNode) -> bool:
    """No node gets an instance, with its user data, by a mere claim.

    But a node that shares its seed or its root disk, where cloud-init keeps a copy, can read that data anyway.
    """
    node_id = operation.leased.node_id
    if instance is None or instance.node_id != node_id or instance.state in {InstanceState.DELETED, InstanceState.LOST}:
        return False
    here = migration.storages_of(operation.db, node_id)
    there = migration.storages_of(operation.db, host.node_id)
    return any(pool in here and here[pool] == there.get(pool) for pool in (DEFAULT_POOL, instance.pool))


def _follow(operation: HeldOperation, seen: Sighting) -> None:
    uuid = operation.instance_uuid
    updates.take_record(operation.db, uuid, seen.domain.record)
    entry = observed_domains.entries(operation.db, seen.node.node_id, [uuid])[uuid]
    if not entry.is_exempt and domain_corrections.record_present(
        operation.ctx, seen.node, entry, seen.domain, by=FLEET
    ):
        scope = NodeScope(operation.db, operation.ctx, seen.node.name, seen.node.node_id)
        domain_corrections.follow_hardware(scope, seen.node, seen.domain, by=FLEET)
        domain_corrections.follow_disks(scope, seen.node, seen.domain, by=FLEET)
        notify(operation.ctx, seen.node.node_id)
