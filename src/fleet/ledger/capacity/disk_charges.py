"""Changes an instance's list of data disks together with its charge (docs/adr/0041)."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from fleet.ledger.capacity import charges
from fleet.ledger.db.statements import Source
from fleet.ledger.plan import Plan, ResizeCharge
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model import disk_identity, storage_pools
from fleet.model.disk_identity import DiskIds
from fleet.model.disks import DEFAULT_POOL, Disk, gb_by_pool
from fleet.model.errors import Conflict
from fleet.model.resources import Amounts
from fleet.model.supply import needs_keeping


def plan_for(
    db: Source,
    instance: InstanceView,
    data_disks: Sequence[Disk],
    unconfirmed: Collection[str],
    ids: DiskIds | None = None,
) -> Plan:
    """Return a plan without guards, which is outdated if the instance has changed since it was read.

    The charge of a moving instance cannot change, so the ledger then refuses the plan. `AlreadyPlaced` does not prove
    that it was written: another change may have given the charge the same size.

    Without `ids`, each disk that joins the list gets a new identity.
    """
    if ids is None:
        listed = {disk.name for disk in instance.data_disks}
        ids = instance.ids_with_new(disk.name for disk in data_disks if disk.name not in listed)
    ids = disk_identity.of_listed(ids, data_disks)
    change = InstanceChange(
        uuid=instance.uuid,
        as_of_us=instance.updated_at_us,
        data_disks=None if tuple(data_disks) == instance.data_disks else data_disks,
        unconfirmed_disks=unconfirmed,
        disk_ids=None if ids == instance.disk_ids else ids,
    )
    before = gb_by_pool(instance.data_disks)
    after = gb_by_pool(data_disks)
    if before == after:
        return Plan(changes=(change,))
    held = charges.on_node(db, instance.uuid, instance.node_id)
    if held is None:
        raise Conflict("the instance is no longer on its node")
    charge = ResizeCharge(
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=held.node_id,
        amounts=held.amounts + Amounts(disk_gb=after[DEFAULT_POOL] - before[DEFAULT_POOL]),
    )
    pool_needs = storage_pools.needs_of(data_disks)
    if pool_needs != storage_pools.needs_of(instance.data_disks):
        others = [holding for holding in held.holdings if storage_pools.pool_of(holding.name) is None]
        charge = replace(charge, resources=(*needs_keeping(others), *pool_needs), sets_resources=True)
    return Plan(charge=charge, changes=(change,))
