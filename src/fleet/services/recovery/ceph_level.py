"""Which instances the fence level `ceph` can recover. It cuts a node off from Ceph, and proves nothing else.

| an instance's disks | the block               | in the evacuation, the instance |
|---------------------|-------------------------|---------------------------------|
| are all in Ceph     | ends its guest          | becomes lost, and moves         |
| are partly in Ceph  | ends its guest          | stays as it is                  |
| are all elsewhere   | leaves its guest alone  | stays as it is                  |

One that stays is not even `lost`: its delete would then free disks, addresses and devices that may be in use.
"""

from collections.abc import Collection
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import blocks
from fleet.ledger.records.instances import InstanceView
from fleet.model.lifecycle import InstanceState, Origin
from fleet.model.tasks.task import Task

OUTSIDE_CEPH: Final = "Ceph's blocklist does not cover all its disks"


def covered_pools(db: Database, node: str) -> Collection[str]:
    block = blocks.get(db, node)
    return block.pools if block else ()


def is_covered(instance: InstanceView, pools: Collection[str]) -> bool:
    return _has_known_disks(instance) and _pools_of(instance).issubset(pools)


def may_stay(instance: InstanceView, pools: Collection[str], *, reads_on: bool) -> bool:
    """Whether a block may leave the guest behind. On a host that is known to be on, it must not end that guest."""
    if not _has_known_disks(instance) or is_covered(instance, pools):
        return False
    return not reads_on or _pools_of(instance).isdisjoint(pools)


def why_staying(db: Database, evacuation: Task, instance: InstanceView) -> str | None:
    """Return why the evacuation must not touch the instance."""
    if not evacuation.is_blocked_only or instance.state is InstanceState.DELETED:
        return None
    if instance.state is InstanceState.DELETING:
        return "its delete waits until the node returns, or is known to be off"
    return None if is_covered(instance, covered_pools(db, evacuation.node)) else OUTSIDE_CEPH


def _has_known_disks(instance: InstanceView) -> bool:
    return not instance.external and instance.origin is not Origin.ADOPTED


def _pools_of(instance: InstanceView) -> set[str]:
    pools = {disk.pool for disk in instance.disks}
    if instance.disk_move:
        pools |= {instance.disk_move.from_pool, instance.disk_move.to_pool}
    return pools
