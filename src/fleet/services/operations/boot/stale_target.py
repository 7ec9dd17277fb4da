"""A node returns with the target of a disk move, although an evacuation has booted the source meanwhile (ADR 48).

The node died after the pivot, but before it had set the source aside, so its guest never wrote to the target. An
evacuation then booted the source, and that node died before its report. Only the source has those writes.

The first operation after the return has `stale_memory`, and fleet refuses its cancel. It defines the guest anew with
the source, as the evacuation did. The recovery of the move then finds the source, and sets the target aside.
"""

from dataclasses import dataclass

from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.queue import migration
from fleet.model.storage.disk_move import DiskMove, MovePhase
from fleet.services.operations.engine.definition import Definition, definition_of
from fleet.services.operations.engine.held_operation import HeldOperation


@dataclass(frozen=True, slots=True)
class Redefinition:
    move: DiskMove
    definition: Definition  # with the source


def redefinition(operation: HeldOperation, instance: InstanceView) -> Redefinition | None:
    """None: no other node can have written to the source of a disk that this node may have switched."""
    move = instance.disk_move
    if not operation.leased.discards_memory or move is None:
        return None
    if move.phase not in {MovePhase.SWITCHING, MovePhase.REVERTED}:
        return None
    if move.from_pool not in migration.storages_of(operation.db, operation.leased.node_id):
        return None
    definition = definition_of(
        operation,
        instance,
        **instance.sizes.of_new_domain._asdict(),
        starts=False,
        reuses_disk=True,
        reused_disks=tuple(disk.name for disk in instance.disks),
    )
    return Redefinition(move, definition)
