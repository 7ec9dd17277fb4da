"""Changes an instance's list of disks together with its charge (docs/adr/0041)."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from fleet.ledger.capacity import charges
from fleet.ledger.db.statements import Source
from fleet.ledger.plan import Plan, ResizeCharge
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.capacity.admission import Charge
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import needs_keeping
from fleet.model.disks import DEFAULT_POOL, Disk, gb_by_pool, with_root
from fleet.model.errors import Conflict
from fleet.model.storage import disk_identity, storage_pools
from fleet.model.storage.disk_identity import DiskIds


def plan_for(
    db: Source,
    instance: InstanceView,
    data_disks: Sequence[Disk],
    unconfirmed: Collection[str],
    ids: DiskIds | None = None,
    *,
    pool: str | None = None,
) -> Plan:
    """Return a plan without guards, which is outdated if the instance has changed since it was read.

    The charge of a moving instance cannot change, so the ledger then refuses the plan. `AlreadyPlaced` does not prove
    that it was written: another change may have given the charge the same size.

    Without `ids`, each disk that joins the list gets a new identity. `pool` is a new pool for the root disk.
    """
    if ids is None:
        listed = {disk.name for disk in instance.data_disks}
        ids = instance.ids_with_new(disk.name for disk in data_disks if disk.name not in listed)
    ids = disk_identity.of_listed(ids, data_disks)
    change = InstanceChange(
        uuid=instance.uuid,
        as_of_us=instance.updated_at_us,
        data_disks=None if tuple(data_disks) == instance.data_disks else data_disks,
        pool=None if pool == instance.pool else pool,
        unconfirmed_disks=unconfirmed,
        disk_ids=None if ids == instance.disk_ids else ids,
    )
    disks = with_root(instance.disk_gb, data_disks, pool or instance.pool)
    if gb_by_pool(disks) == gb_by_pool(instance.disks):
        return Plan(changes=(change,))
    held = charges.on_node(db, instance.uuid, instance.node_id)
    if held is None:
        raise Conflict("the instance is no longer on its node")
    return Plan(charge=charge_for(held, instance.disks, disks), changes=(change,))


def charge_for(held: Charge, before: Sequence[Disk], after: Sequence[Disk]) -> ResizeCharge:
    """Return the charge that has the disks `after` in place of those `before`. Both include the root disk."""
    added_gb = gb_by_pool(after)[DEFAULT_POOL] - gb_by_pool(before)[DEFAULT_POOL]
    charge = ResizeCharge(
        instance_uuid=held.instance_uuid,
        namespace=held.namespace,
        node_id=held.node_id,
        amounts=held.amounts + Amounts(disk_gb=added_gb),
    )
    pool_needs = storage_pools.needs_of(after)
    if pool_needs == storage_pools.needs_of(before):
        return charge
    others = [holding for holding in held.holdings if storage_pools.pool_of(holding.name) is None]
    return replace(charge, resources=(*needs_keeping(others), *pool_needs), sets_resources=True)


def with_size(change: InstanceChange, instance: InstanceView, size: Amounts) -> InstanceChange:
    """Add a new size to a change.

    A move finds out from the charge's amounts that it was planned for an older size. Those lack a root disk outside
    `default`, so its new size raises the revision, as that of a data disk does.
    """
    is_unseen = instance.pool != DEFAULT_POOL and size.disk_gb != instance.disk_gb
    return replace(change, size=size, pool=instance.pool if is_unseen else None)
