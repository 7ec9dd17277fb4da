"""The gate before a node starts, replaces or deletes a disk in a pool that has no locks (docs/adr/0055).

Each other node that may run the guest must be blocked, or must answer that it does not run it:

| a node may run the guest if               | as after                                                          |
|-------------------------------------------|-------------------------------------------------------------------|
| the instance is lost or deleted there     | an evacuation, or a delete without the node                       |
| the removal of its domain is open         | a finished evacuation, or a migration in doubt                    |
| its block is pending, and it had work     | the death of either end of a move; `remove --lost` ends that work |
| it has not reported a migration's end     | the death of the source just after the copy                       |
| it has marked the disks                   | a restore of the ledger, or a failed migration                    |

A removed node counts only while its block is pending.
"""

from collections.abc import Collection, Sequence
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, blocks
from fleet.ledger.records import operations
from fleet.ledger.records.queue import migration
from fleet.model.fencing.blocks import Block, BlockState
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import OperationView
from fleet.services.base.calls import NodeCallLane
from fleet.services.operations.engine.held_operation import HeldOperation, operation_call
from fleet.services.operations.node.domain_search import search
from fleet.storage.markers import marker_key

HISTORY_MAX: Final = 100  # operations of one instance
_REMOVALS: Final = frozenset({OperationKind.CLEAN, OperationKind.DELETE})
_MOVES: Final = frozenset({OperationKind.MIGRATE, OperationKind.EVACUATE})


@operation_call("blocks.check", *OperationKind, lane=NodeCallLane.SLOW)
def check(operation: HeldOperation, marker_keys: list[str]) -> str | None:
    """Return what the operation must wait for. Tenants read that, so it names no address."""
    db = operation.db
    own = blocks.get(db, operation.leased.node or "")
    if own is None:  # the trial
        return None
    if own.state is not BlockState.NONE:
        return f"node {own.name} must first leave Ceph's blocklist"
    current = blocks.current(db)
    pending = [block for block in current if block.is_pending]
    history = operations.listing(db, HISTORY_MAX, instance=operation.instance_uuid)
    recorded_ids = _recorded_hosts(operation, history, pending)
    suspect_ids = recorded_ids | _marking_nodes(db, marker_keys, history, pending)
    suspect_ids -= {own.node_id, *(block.node_id for block in current if block.is_confirmed)}
    if operation.leased.kind is OperationKind.MIGRATE and operation.leased.unconfirmed_source_id is None:  # its peer
        suspect_ids -= {operation.leased.charged_node_id}
    if not suspect_ids:
        return None
    for block in pending:
        if block.node_id in suspect_ids:
            return f"node {block.name} may still run the guest, and is not on Ceph's blocklist yet"
    mounts = migration.storages_of(db, operation.leased.node_id)
    storages = {mounts.get(pool) for pool in own.pools}
    suspects = [
        node
        for node in observed_domains.nodes(db, suspect_ids)
        if storages.intersection(migration.storages_of(db, node.node_id).values())
    ]
    answers = search(operation.ctx, operation.instance_uuid, suspects)
    if answers.silent:
        problem = f"node {answers.silent[0].name} may still run the guest, is silent, and is not on Ceph's blocklist"
        return f"{problem}; the admin can bring that node back, or evacuate it"
    for seen in answers.found:
        # `safeguard.py` fails an outdated removal. While it waited here, the ledger could not be corrected.
        is_outdated_removal = operation.leased.kind in _REMOVALS and seen.node.node_id not in recorded_ids
        if seen.domain.state.holds_capacity and not is_outdated_removal:
            return f"node {seen.node.name} still runs the guest"
    return None


def why_pending(db: Database, node: str, pools: Collection[str]) -> str | None:
    """Say why the disks that a node has in these pools cannot be taken over yet. This is only for the admin."""
    block = blocks.get(db, node)
    if block is None or not block.is_pending or set(pools).isdisjoint(block.pools):
        return None
    return f"node {node} is not on Ceph's blocklist yet" + (block.reason and f": {block.reason}")


def _recorded_hosts(operation: HeldOperation, history: Sequence[OperationView], pending: Sequence[Block]) -> set[int]:
    pending_ids = {block.node_id for block in pending}
    node_ids = {
        earlier.node_id
        for earlier in history
        if earlier.node_id in pending_ids and earlier.state is not OperationState.DONE
    }
    for move in history:
        source_id = move.unconfirmed_source_id
        if source_id is not None and (source_id in pending_ids or move.uuid == operation.leased.uuid):
            node_ids.add(source_id)
    for other in operations.all_open(operation.db, operation.instance_uuid):
        if other.kind in _REMOVALS and not other.cleans_vacated_node and not other.is_put_back:
            node_ids.add(other.node_id)
    instance = operation.instance()
    if instance is not None and instance.node_id is not None:
        is_orphan = instance.state is InstanceState.DELETED and instance.node_id in pending_ids
        if instance.state is InstanceState.LOST or is_orphan:
            node_ids.add(instance.node_id)
    return node_ids


def _marking_nodes(
    db: Database, keys: Collection[str], history: Sequence[OperationView], pending: Sequence[Block]
) -> set[int]:
    """`history` has the newest operation first."""
    if not keys:
        return set()
    by_key = {
        marker_key(node.endpoint.uri if node.endpoint else node.name): node.node_id for node in abilities.listing(db)
    }
    node_ids = {by_key[key] for key in keys if key in by_key}
    if not by_key.keys() >= set(keys):
        node_ids.update(block.node_id for block in pending if block.is_removed and block.node_id is not None)
    # The marker of a failed move stays after its destination has confirmed the clean-up.
    cleaned_ids = set()
    for earlier in history:
        if earlier.kind is OperationKind.CLEAN and earlier.state is OperationState.DONE:
            cleaned_ids.add(earlier.node_id)
        elif earlier.kind in _MOVES and earlier.state is OperationState.DONE:
            break
        elif earlier.kind in _MOVES and earlier.finished_at is not None:
            return node_ids - cleaned_ids
    return node_ids
