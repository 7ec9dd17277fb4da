"""Clean-ups: removing what a move or an abandoned create left on a node that does not have the instance.

A clean-up can run days later, so three checks protect a folder that the guest uses. Its request names only the pools
that the two ends of the move did not share. Its `begin` spares those in which the guest has a disk by then. And until
it ends, the guest does not move to a node that sees the other folders (`is_in_the_way`).
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.operations import NewOperation, NewParams
from fleet.ledger.records.queue import migration
from fleet.ledger.records.queue.migration import Reservation
from fleet.model.access.actor import FLEET
from fleet.model.disks import DEFAULT_POOL
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import KEEP_DISKS, LeasedOperation, MigrationStep, StoredOperation, WorkResult
from fleet.model.operations.operation_params import CleanParams, Displacement
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.operations.engine.held_operation import HeldOperation, Text, operation_call
from fleet.services.operations.moves import displaced_disks

DOUBT_SECONDS: Final = 15.0
PUT_BACK_SECONDS: Final = 5.0
DISK_KEPT: Final = "old disk kept after an evacuation"


def deleting_files(uuid: str, move: Reservation, node_id: int) -> NewOperation:
    """Return the operation that removes a migration's leftovers from the end that does not have the guest."""
    return _after_move(uuid, move, node_id, MigrationStep.LEFTOVER)


def keeping_disk(uuid: str, move: Reservation, node_id: int) -> NewOperation:
    """Return the operation that removes a stale domain. It never deletes a disk."""
    has_own_folders = not move.shared_pools >= move.pools_on(node_id)
    return _after_move(uuid, move, node_id, KEEP_DISKS, set_aside=has_own_folders)


def keeping_older_disk(uuid: str, move: Reservation, operation: StoredOperation) -> NewOperation:
    """Return `keeping_disk` for the source of a migration whose destination may never offer its disks again."""
    clean_up = keeping_disk(uuid, move, move.source)
    has_left = operation.step == MigrationStep.SETTLE and operation.unconfirmed_source_id is None
    params = replace(CleanParams.of(clean_up.params or {}), has_left=has_left)
    return replace(clean_up, params=params.stored())


def _after_move(
    uuid: str, move: Reservation, node_id: int, step: str, *, set_aside: bool | None = None
) -> NewOperation:
    pools = move.pools_on(node_id)
    own_pools = None if pools == {DEFAULT_POOL} else sorted(pools - move.shared_pools)
    return NewOperation(
        uuid=uuid,
        kind=OperationKind.CLEAN,
        instance_uuid=move.instance_uuid,
        namespace=move.namespace,
        node_id=node_id,
        step=step,
        params=CleanParams(pools=own_pools, set_aside=set_aside).stored() or None,
        by=FLEET,
    )


def after_fork(uuid: str, fork: LeasedOperation) -> NewOperation:
    """Return the operation that undoes a fork which has ended while its storage was offline."""
    return NewOperation(
        uuid=uuid,
        kind=OperationKind.CLEAN,
        instance_uuid=fork.instance_uuid,
        namespace=fork.namespace,
        node_id=fork.node_id,
        params=CleanParams(fork=fork.uuid, pools=[DEFAULT_POOL, *fork.pools]).stored(),
        by=fork.requested_by,
    )


def _undoes_fork(operation: HeldOperation) -> bool:
    instance = operation.instance() if CleanParams.of(operation.leased.params).fork is not None else None
    return instance is not None and instance.state is InstanceState.ERROR


def pools_of(clean_up: StoredOperation) -> Collection[str]:
    pools = CleanParams.of(clean_up.params).pools
    return (DEFAULT_POOL,) if pools is None else tuple(pools)


def is_in_the_way(db: Database, move: Reservation) -> bool:
    """Whether the destination sees leftovers of the instance, on itself or on a storage that is new to the guest.

    That includes pools which the guest does not use now, because it could get a disk there after the move.
    """
    for clean_up in operations.all_open(db, move.instance_uuid):
        if clean_up.kind is not OperationKind.CLEAN or clean_up.is_put_back:
            continue
        if clean_up.node_id == move.destination:
            return True
        there = migration.storages_of(db, clean_up.node_id)
        littered = {there.get(pool) for pool in pools_of(clean_up)}
        for pool, storage in migration.storages_of(db, move.destination).items():
            if storage in littered and pool not in move.shared_pools:
                return True
    return False


def in_doubt(uuid: str, move: Reservation, *, assumed: int) -> NewOperation:
    """Return the clean-up of the destination for a move that ends although neither node can say where the guest is.

    The instance becomes lost on the `assumed` node. The clean-up waits for `recovery/moves_in_doubt.py`.
    """
    operation = keeping_disk(uuid, move, move.destination)
    other = move.destination if assumed == move.source else move.source
    params = replace(CleanParams.of(operation.params or {}), assumed_node_id=assumed, other_node_id=other)
    return replace(operation, params=params.stored())


def holds_doubt(db: Database, operation: StoredOperation) -> bool:
    """Whether this is a clean-up `in_doubt` whose instance is still lost on the assumed node."""
    assumed_id = CleanParams.of(operation.params).assumed_node_id
    if assumed_id is None:
        return False
    instance = instances.get(db, operation.instance_uuid)
    if instance is None or instance.state is not InstanceState.LOST:
        return False
    return operations.charged_node(db, instance.uuid) == assumed_id


def end_doubts(db: Database, instance_uuid: str) -> list[NewParams]:
    """Return the changes that make an instance's clean-ups `in_doubt` ordinary ones.

    The clean-up of a dead node stays open. If the instance were lost again, its outdated copy would count as the newer.
    """
    changes = []
    for operation in operations.all_open(db, instance_uuid):
        params = CleanParams.of(operation.params)
        if params.assumed_node_id is not None:
            ordinary = replace(params, assumed_node_id=None, other_node_id=None)
            changes.append(NewParams(operation.uuid, ordinary.stored()))
    return changes


def kept_events(operation: HeldOperation, message: str, **paths: object) -> tuple[Event, ...]:
    """Only the node's event has the paths, because tenants read that of the instance."""
    payload = {"instance": operation.instance_uuid, **paths}
    on_instance = operation.event(message, "warning")
    on_node = Event("node", operation.leased.node or "", message, payload, "warning", by=operation.by)
    return on_instance, on_node


@dataclass(frozen=True, slots=True)
class Leftover:
    pools_in_use: tuple[str, ...]  # the node's shared pools in which the guest has disks
    data_disks: tuple[str, ...] | None = None  # the files of any others are set aside; None: all go

    def unused(self, pools: Iterable[str]) -> tuple[str, ...]:
        return tuple(pool for pool in pools if pool not in self.pools_in_use)


def _leftover_on(db: Database, uuid: str, node_id: int) -> Leftover:
    in_use = migration.pools_seen(db, uuid, node_id)
    return Leftover(tuple(sorted(in_use)))


@node_call("create.leftover")
def leftover(scope: NodeScope, node_id: int, uuid: Id) -> Leftover | None:
    """Judge a domain that a worker created after it lost its lease. None: the node has its charge, so it stays."""
    scope.require(node_id)
    if any(charge.node_id == node_id for charge in charges.of_instance(scope.db, uuid)):
        return None
    if instances.get(scope.db, uuid) is None:  # the ledger was restored or lost
        return None
    return _leftover_on(scope.db, uuid, node_id)


@operation_call("clean.begin", OperationKind.CLEAN)
def begin(operation: HeldOperation) -> Leftover | Displacement | WorkResult:
    if operation.leased.is_put_back:
        return _begin_put_back(operation)
    uuid = operation.instance_uuid
    node_id = operation.leased.node_id
    # It also waits during an evacuation, because that may fail.
    if holds_doubt(operation.db, operation.leased):
        return operation.wait("waits until it is known which node has the guest", DOUBT_SECONDS)
    if operations.charged_node(operation.db, uuid) == node_id:
        if _undoes_fork(operation):
            return Leftover(pools_in_use=())
        return operation.end(OperationState.CANCELLED, "the instance is on this node")
    found = _leftover_on(operation.db, uuid, node_id)
    instance = operation.instance()
    if instance is None or CleanParams.of(operation.leased.params).audited:
        return found
    return replace(found, data_disks=tuple(disk.name for disk in instance.data_disks))


def _begin_put_back(operation: HeldOperation) -> Displacement | WorkResult:
    is_moving = migration.reservation(operation.db, operation.instance_uuid) is not None
    instance = operation.instance()  # read second, because the end of an evacuation changes both
    recorded = displaced_disks.recorded_in(operation.leased)
    displacement = displaced_disks.to_undo(operation.db, operation.instance_uuid, recorded)
    if instance is None or instance.state is not InstanceState.LOST:
        # No node reports these folders, so a pool's name stands for its path.
        folders = {f"{disk.pool}/{operation.instance_uuid}.{displacement.suffix}" for disk in displacement.set_aside}
        kept = kept_events(operation, DISK_KEPT, path=", ".join(sorted(folders))) if folders else ()
        return operation.end(OperationState.CANCELLED, "the instance is no longer lost", Plan(events=kept))
    if instance.node_missing or is_moving:
        return operation.wait("waits until no evacuation can use its disks", PUT_BACK_SECONDS)
    return displacement


@operation_call("clean.done", OperationKind.CLEAN)
def done(operation: HeldOperation, kept_path: Text | None) -> WorkResult:
    """`kept_path` lists the folders that were set aside, with commas."""
    kept = kept_events(operation, DISK_KEPT, path=kept_path) if kept_path else ()
    release = None
    if _undoes_fork(operation):
        operation.require_charge()
        release = ReleaseCharges(operation.instance_uuid, {"operation": operation.leased.uuid}, by=operation.by)
    operation.commit(Plan(charge=release, events=kept))
    return WorkResult.DONE
