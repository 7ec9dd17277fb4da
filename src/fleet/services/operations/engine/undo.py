"""The plans that take back what the request for an operation wrote. `kinds.KINDS` says which kind has which.

Each function for a kind returns None if the node may have changed something that only its worker can undo.
"""

from dataclasses import replace
from enum import Enum, auto
from uuid import UUID, uuid5

from fleet.ledger.capacity import disk_charges, disk_moves, guest_sizes, rescues
from fleet.ledger.db.database import Database
from fleet.ledger.plan import AbortMove, Plan, ReleaseCharges
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import OperationUpdate
from fleet.ledger.records.queue import migration
from fleet.ledger.records.queue.migration import Reservation
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operations.operation import (
    CHANGING_STEP,
    CREATING_STEP,
    RECEIVING_STEP,
    MigrationStep,
    OperationView,
    StoredOperation,
)
from fleet.model.operations.operation_params import ResizeParams
from fleet.model.storage.disk_change import DiskChange
from fleet.model.storage.disk_move import MovePhase
from fleet.services.operations.deletion import clean


class Leftovers(Enum):
    """What happens to the domain and the files on the destination of an aborted move."""

    UNTOUCHED = auto()  # there are none, the node is gone, or they may be the guest itself
    DELETED = auto()  # the source has the guest
    DISK_KEPT = auto()  # the source is dead, and this copy of the disk may be the only one


def leftovers_of(move: OperationView) -> Leftovers:
    """For a move that ends while its destination holds it.

    What an evacuation has found there stays: with the source dead, it may be the only copy of the guest.
    """
    is_evacuation = move.kind is OperationKind.EVACUATE
    has_files = move.step in {RECEIVING_STEP, CREATING_STEP} if is_evacuation else move.was_leased
    return Leftovers.DELETED if has_files else Leftovers.UNTOUCHED


def abort_move(
    reservation: Reservation, why: str, leftovers: Leftovers, *changes: InstanceChange | OperationUpdate
) -> Plan:
    """Return the plan that releases a move's destination. The same transaction must end the move's operation."""
    clean_up = None
    if leftovers is not Leftovers.UNTOUCHED and reservation.holder is not None:
        uuid = str(uuid5(UUID(reservation.holder), "clean"))  # a move is aborted only once
        if leftovers is Leftovers.DELETED:
            clean_up = clean.deleting_files(uuid, reservation, reservation.destination)
        else:
            clean_up = clean.keeping_disk(uuid, reservation, reservation.destination)
    return Plan(charge=AbortMove(reservation.instance_uuid, why), changes=changes, operation=clean_up)


def failed_fork(uuid: str, operation_uuid: str, why: str) -> Plan:
    """Return the plan for a fork that has left nothing on its node."""
    return Plan(
        charge=ReleaseCharges(uuid, {"operation": operation_uuid}, by=FLEET), changes=(never_created(uuid, why),)
    )


def disk_as_before(db: Database, instance: InstanceView, operation: StoredOperation) -> Plan:
    """Return the plan for a change of a data disk that has left the file as it was."""
    change = DiskChange.of(operation.params)
    unconfirmed = {*instance.unconfirmed_disks} - {change.disk.name}
    return disk_charges.plan_for(db, instance, change.undone_in(instance.data_disks), unconfirmed)


def disks_before_restore(db: Database, instance: InstanceView, operation: StoredOperation) -> Plan:
    """Return the plan for a restore that has left all files as they were."""
    before = operation.disks_before
    if before is None or instance.state is InstanceState.DELETED:
        return Plan()
    sizes_gb = before.sizes_gb
    disks = [replace(disk, size_gb=sizes_gb[disk.name]) for disk in instance.data_disks if disk.name in sizes_gb]
    return disk_charges.plan_for(db, instance, disks, before.unconfirmed)


def nothing(db: Database, operation: OperationView, why: str) -> Plan | None:
    return Plan()


def create(db: Database, operation: OperationView, why: str) -> Plan | None:
    """The charge stays until the node proves that it has no such domain."""
    return Plan(changes=(never_created(operation.instance_uuid, why),))


def unless_begun(db: Database, operation: OperationView, why: str) -> Plan | None:
    return None if operation.was_leased else Plan()


def fork(db: Database, operation: OperationView, why: str) -> Plan | None:
    return None if operation.was_leased else failed_fork(operation.instance_uuid, operation.uuid, why)


def resize(db: Database, operation: OperationView, why: str) -> Plan | None:
    instance = instances.get(db, operation.instance_uuid)
    if operation.was_leased or instance is None:
        return None
    return guest_sizes.following(db, instance, ResizeParams.of(operation.params).before)


def disk_change(db: Database, operation: OperationView, why: str) -> Plan | None:
    instance = instances.get(db, operation.instance_uuid)
    if operation.step == CHANGING_STEP or instance is None:
        return None
    return Plan() if operation.kind is OperationKind.REMOVE_DISK else disk_as_before(db, instance, operation)


def change_cdrom(db: Database, operation: OperationView, why: str) -> Plan | None:
    return None if operation.step == CHANGING_STEP else Plan()


def move_disk(db: Database, operation: OperationView, why: str) -> Plan | None:
    instance = instances.get(db, operation.instance_uuid)
    if instance is None or instance.disk_move is None or operation.is_disk_recovery:
        return Plan()
    return disk_moves.ending(db, instance) if instance.disk_move.phase is MovePhase.REQUESTED else None


def rescue(db: Database, operation: OperationView, why: str) -> Plan | None:
    instance = instances.get(db, operation.instance_uuid)
    return None if operation.was_leased or instance is None else rescues.ending(db, instance)


def restore(db: Database, operation: OperationView, why: str) -> Plan | None:
    instance = instances.get(db, operation.instance_uuid)
    if operation.was_leased or instance is None:
        return None
    return disks_before_restore(db, instance, operation)


def migrate(db: Database, operation: OperationView, why: str) -> Plan | None:
    """Until the destination hands the migration to the source, the guest is untouched."""
    reservation = migration.reservation(db, operation.instance_uuid)
    if reservation is None or reservation.holder != operation.uuid:
        return None
    if operation.node_id != reservation.destination or operation.step == MigrationStep.SETTLE:
        return None
    return abort_move(reservation, why, leftovers_of(operation))


def evacuate(db: Database, operation: OperationView, why: str) -> Plan | None:
    reservation = migration.reservation(db, operation.instance_uuid)
    if operation.was_leased or reservation is None or reservation.holder != operation.uuid:
        return None
    return abort_move(reservation, why, Leftovers.UNTOUCHED)


def never_created(uuid: str, why: str) -> InstanceChange:
    return InstanceChange(
        uuid=uuid, states={InstanceState.CREATING}, to_state=InstanceState.ERROR, error=why, optional=True
    )
