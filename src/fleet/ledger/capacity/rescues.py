"""Changes the rescue of an instance together with its charge (docs/adr/0064).

The plans have no guards, and are outdated if the instance has changed since it was read.
"""

from dataclasses import asdict, replace

from fleet.ledger.capacity import disk_moves
from fleet.ledger.db.statements import Source
from fleet.ledger.plan import Plan, ResizeCharge
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.power.rescue import Rescue


def beginning(db: Source, instance: InstanceView, rescue: Rescue) -> Plan:
    """The new revision outdates a fork or a move that is being placed.

    No quota counts the temporary disk, because a full tenant must be able to repair a guest.
    """
    change = InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us, rescue=asdict(rescue), revises=True)
    charge = disk_moves.exact_charge(db, instance, rescue.charged(instance.disks))
    return Plan(charge=charge and replace(charge, spare_disk_gb=rescue.disk_gb), changes=(change,))


def marked_over(change: InstanceChange, instance: InstanceView) -> InstanceChange:
    if instance.rescue is None:
        return change
    return replace(change, rescue=asdict(replace(instance.rescue, is_over=True)))


def release(db: Source, instance: InstanceView) -> ResizeCharge | None:
    """None: no temporary disk is charged."""
    return None if instance.rescue is None else disk_moves.exact_charge(db, instance, instance.disks)


def ending(db: Source, instance: InstanceView) -> Plan:
    change = InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us, rescue={})
    return Plan(charge=release(db, instance), changes=(change,))
