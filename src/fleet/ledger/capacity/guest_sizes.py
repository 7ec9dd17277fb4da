"""Makes an instance and its charge follow the sizes of its domain (docs/adr/0008)."""

from dataclasses import replace

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, disk_charges
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan, Written
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.resources import Amounts
from fleet.model.disks import with_root
from fleet.model.hardware.hardware import locked_mb_of, needs_locking
from fleet.model.instances.sizes import GuestSizes
from fleet.model.storage import storage_pools


def chargeable(instance: InstanceView, sizes: GuestSizes) -> GuestSizes:
    """With cores or pages, only the disk follows the domain. Each start gives it the vCPUs and memory of its charge."""
    if not instance.has_cores_or_pages:
        return sizes
    return GuestSizes(*(instance.size._replace(disk_gb=size.disk_gb) for size in sizes))


def following(db: Database, instance: InstanceView, sizes: GuestSizes) -> Plan:
    """Return the plan that stores these sizes. It has no guards, and is outdated if the instance has changed."""
    uuid = instance.uuid
    sizes = chargeable(instance, sizes)
    size = Amounts(*sizes.charged)
    change = InstanceChange(
        uuid=uuid, as_of_us=instance.updated_at_us, next_size=sizes.as_json() if sizes.is_pending else {}
    )
    if sizes.charged == instance.size:
        return Plan(changes=(change,))
    held = charges.of_instance(db, uuid)
    if len(held) != 1:  # a moving charge cannot change, so the sizes stay stored until the move has ended
        return Plan(changes=(replace(change, next_size=sizes.as_json()),))
    disks = with_root(size.disk_gb, instance.data_disks, instance.pool)
    charge = disk_charges.charge_for(held[0], instance.disks, disks)
    added = Amounts(cpus=size.cpus - instance.cpus, memory_mb=size.memory_mb - instance.memory_mb)
    charge = replace(charge, amounts=charge.amounts + added)
    if size.memory_mb != instance.memory_mb and locked_mb_of(held[0].holdings):
        others = [holding for holding in held[0].holdings if storage_pools.pool_of(holding.name) is None]
        needs = (*needs_locking(others, size.memory_mb), *storage_pools.needs_of(disks))
        charge = replace(charge, resources=needs, sets_resources=True)
    return Plan(charge=charge, changes=(disk_charges.with_size(change, instance, size),))


def record(db: Database, instance: InstanceView, sizes: GuestSizes, *events: Event) -> bool:
    """False: the instance has changed since it was read, and nothing was written."""
    (outcome,) = apply(db, [replace(following(db, instance, sizes), events=events)])
    return isinstance(outcome, Written | Admitted)
