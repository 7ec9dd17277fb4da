"""The reachable disks that an unfinished evacuation has set aside for those of a snapshot.

Its destination can die at any moment. So before it touches them, a clean-up on the source records them.

| what happens next          | who puts the disks back                                    |
|----------------------------|------------------------------------------------------------|
| an evacuation finishes     | nobody; it ends the clean-up                               |
| the evacuation is aborted  | its destination, if it can. The clean-up stays open.       |
| another evacuation begins  | its destination, first of all                              |
| the source returns         | the source. The instance stays lost until then.            |
| the source is given up     | the next active node of their storage; the clean-up waits  |
"""

from dataclasses import replace
from typing import Final
from uuid import UUID, uuid5

from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.queue.migration import Reservation
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import KEEP_DISKS, RECEIVING_STEP, OperationView, StoredOperation
from fleet.model.operations.operation_params import CleanParams, Displacement
from fleet.model.storage import disk_actions
from fleet.model.storage.disk_actions import DiskAction, DiskActions
from fleet.model.storage.disk_move import DiskMove, MovePhase, stale_suffix
from fleet.model.storage.leftovers import AsideReason

SEARCHED_MAX: Final = 1000  # of the newest operations of an instance


def of_evacuation(operation_uuid: str, actions: DiskActions) -> Displacement | None:
    set_aside = disk_actions.having(actions, DiskAction.SET_ASIDE)
    shared_pools = disk_actions.shared_pools(actions)
    added = tuple(disk for disk in disk_actions.having(actions, DiskAction.ADDED) if disk.pool in shared_pools)
    return Displacement(AsideReason.EVACUATED.suffix(operation_uuid), set_aside, added) if set_aside or added else None


def of_reverted_move(move: DiskMove | None, actions: DiskActions) -> Displacement | None:
    """The admin can choose the source although the switch has set it aside: the target may have died with its node."""
    if move is None or move.phase is not MovePhase.REVERTED or move.from_pool not in disk_actions.shared_pools(actions):
        return None
    return Displacement(stale_suffix(move.disk), tuple(disk for disk in actions if disk.name == move.disk), ())


def new_clean_up(move: Reservation, displacement: Displacement) -> NewOperation:
    return NewOperation(
        uuid=str(uuid5(UUID(move.holder), "put_back")),
        kind=OperationKind.CLEAN,
        instance_uuid=move.instance_uuid,
        namespace=move.namespace,
        node_id=move.source,
        step=KEEP_DISKS,
        params=CleanParams(put_back=displacement).stored(),
        by=FLEET,
    )


def recorded_in(clean_up: StoredOperation) -> Displacement:
    displacement = CleanParams.of(clean_up.params).put_back
    assert displacement is not None
    return displacement


def to_undo(db: Database, instance_uuid: str, recorded: Displacement) -> Displacement:
    """An evacuation that ended while it prepared has added no disk. A file of that name is an unlisted disk."""
    for operation in operations.listing(db, SEARCHED_MAX, instance=instance_uuid):
        is_its_evacuation = AsideReason.EVACUATED.suffix(operation.uuid) == recorded.suffix
        if is_its_evacuation and operation.finished_at is not None and operation.step in {"", RECEIVING_STEP}:
            return replace(recorded, added=())
    return recorded


def open_clean_ups(db: Database, instance_uuid: str) -> list[OperationView]:
    return [operation for operation in operations.all_open(db, instance_uuid) if operation.is_put_back]
