"""Changes the move of a disk together with the instance's list of disks and its charge (docs/adr/0048).

The plans have no guards, and are outdated if the instance has changed since it was read.
"""

from collections.abc import Sequence
from dataclasses import asdict, replace

from fleet.ledger.capacity import charges, disk_charges
from fleet.ledger.db.statements import Source
from fleet.ledger.plan import Plan, ResizeCharge
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.disks import DEFAULT_POOL, Disk, gb_by_pool
from fleet.model.storage import storage_pools
from fleet.model.storage.disk_move import DiskMove, MovePhase


def recording(db: Source, instance: InstanceView, move: DiskMove, *, charges_spare: bool) -> Plan:
    listed = move.listed(instance.disks)
    root, *data_disks = listed
    change = InstanceChange(
        uuid=instance.uuid,
        as_of_us=instance.updated_at_us,
        disk_move=asdict(move),
        pool=None if root == instance.disks[0] else root.pool,
        data_disks=None if tuple(data_disks) == instance.data_disks else data_disks,
    )
    if instance.disk_move is None:  # this raises the revision, which outdates a fork that is being placed
        change = replace(change, pool=root.pool)
    charged = move.with_spare(listed) if charges_spare else listed
    return Plan(charge=exact_charge(db, instance, charged), changes=(change,))


def ending(db: Source, instance: InstanceView) -> Plan:
    change = InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us, disk_move={})
    has_moved = instance.disk_move is not None and instance.disk_move.phase is MovePhase.SWITCHED
    change = replace(change, revises=True) if has_moved else replace(change, voids_work=True)
    return Plan(charge=exact_charge(db, instance, instance.disks), changes=(change,))


def spare_release(db: Source, instance: InstanceView) -> ResizeCharge | None:
    """For an operation that ends before its move. In doubt, either copy may turn out to be the disk."""
    if instance.disk_move is None or instance.disk_move.is_in_doubt:
        return None
    return exact_charge(db, instance, instance.disks)


def exact_charge(db: Source, instance: InstanceView, disks: Sequence[Disk]) -> ResizeCharge | None:
    """None: the instance is charged for exactly these disks, or not at all."""
    held = charges.on_node(db, instance.uuid, instance.node_id)
    if held is None:
        return None
    # The list does not say whether the spare is charged, so each pool's amount stands for its disks.
    charged = [Disk(DEFAULT_POOL, held.amounts.disk_gb)]
    for holding in held.holdings:
        pool = storage_pools.pool_of(holding.name)
        if pool is not None:
            charged.append(Disk(pool, holding.amount, pool))
    spare_gb = sum(disk.size_gb for disk in disks[len(instance.disks) :])
    if gb_by_pool(charged) == gb_by_pool(disks) and spare_gb == held.spare_disk_gb:
        return None
    return replace(disk_charges.charge_for(held, charged, disks), spare_disk_gb=spare_gb)
