"""Gives a guest the present gateways and DNS servers of its networks whenever fleet boots it (ADR 61).

Every start, a reboot, a rescue, a create, a fork and an evacuation call `renew` when they begin.
Only the worker learns of the other boots, and makes the node call:

- A guest that the ledger has as paused has panicked, or its process has ended.
- A change of size or disks finds the guest off after its host's restart.
- A migration cannot trust the memory that it has copied.

A restore, the end of a rescue, and the move of a stopped guest leave the guest off. A wake-up is no boot.
"""

from fleet.ledger import updates
from fleet.ledger.capacity import charges
from fleet.ledger.records.instances import InstanceView
from fleet.model.domains.domain import DomainRecord
from fleet.model.errors import OperationLeaseLost
from fleet.model.lifecycle import OperationKind
from fleet.model.storage.disk_change import DISK_KINDS
from fleet.queue.jobs import WakeUp
from fleet.services.operations.engine.definition import record_of
from fleet.services.operations.engine.held_operation import HeldOperation, operation_call


def renew(operation: HeldOperation, instance: InstanceView) -> InstanceView:
    """Return the instance as it is to boot."""
    renewed = updates.follow_networks(operation.db, instance)
    if renewed is None:
        return instance
    operation.ctx.wake(WakeUp(renewed.uuid, operation.leased.node_id, renewed.revision))  # for its record
    return renewed


@operation_call("boot_settings.renew", OperationKind.START, OperationKind.RESIZE, OperationKind.MIGRATE, *DISK_KINDS)
def renewed_record(operation: HeldOperation) -> DomainRecord:
    """For a worker that has found its guest off, although the ledger has it as running."""
    instance = operation.instance()
    # Not only the instance's own node: the destination of a migration boots the guest before it reports the arrival.
    if instance is None or charges.on_node(operation.db, instance.uuid, operation.leased.node_id) is None:
        raise OperationLeaseLost
    return record_of(renew(operation, instance))
