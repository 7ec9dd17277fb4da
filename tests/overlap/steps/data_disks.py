"""Data disks and their pools."""

from fleet.model.access.actor import FLEET
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domains.domain import DomainState
from fleet.model.request import InstanceRequest
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.disks import disk_move_requests
from fleet.services.operations.disks.disk_requests import AddDisk, RemoveDisk, UpdateDisk, change_disk
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.guests import Guest
from tests.overlap.ledger import TENANTS
from tests.overlap.pools import BULK
from tests.overlap.steps.base import instance_named, node_named, placed, require, step
from tests.overlap.world import World


@step(0)
def pool(world, name, storage=""):
    """A new host gets the pool `bulk`."""
    node = node_named(world, name)
    node.host.pools[BULK] = world.pool(name, BULK, storage)
    node.sample()
    world.ctx.views.refresh()


@step(0, choices.new_names, one_of("", "", "sleepy"))
def create_with_disks(world, name, sleepy=""):
    require(name not in world.uuids)
    disks = [{"name": "data", "size_gb": 1, "pool": BULK}, {"name": "logs", "size_gb": 1}]
    options = {"data_disks": disks, "sleep_after_idle_seconds": 1 if sleepy else 0}
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3, **options)
    world.uuids[name] = placed(create_instance(world.ctx, TENANTS[0], request, by=FLEET)).uuid


@step(0, choices.new_names)
def create_in_pool(world, name):
    """Its root disk is in `bulk`, so `default` has only its home."""
    require(name not in world.uuids)
    request = InstanceRequest(name=name, cpus=1, memory_mb=512, disk_gb=3, pool=BULK)
    world.uuids[name] = placed(create_instance(world.ctx, TENANTS[0], request, by=FLEET)).uuid


@step(0, choices.guests, one_of("data", "logs", "new", "new"), one_of(DEFAULT_POOL, BULK))
def add_disk(world, name, disk, pool_name=DEFAULT_POOL):
    placed(change_disk(world.ctx, instance_named(world, name).uuid, None, AddDisk(Disk(disk, 1, pool_name)), by=FLEET))


@step(0, choices.data_disks)
def resize_disk(world, name, disk):
    instance = instance_named(world, name)
    size_gb = sum(listed.size_gb for listed in instance.data_disks if listed.name == disk) + 1
    placed(change_disk(world.ctx, instance.uuid, None, UpdateDisk(disk, size_gb), by=FLEET))


@step(0, choices.data_disks)
def leave_out(world, name, disk):
    change_disk(world.ctx, instance_named(world, name).uuid, None, UpdateDisk(disk, snapshot=False), by=FLEET)


@step(0, choices.data_disks)
def remove_disk(world, name, disk):
    instance = instance_named(world, name)
    accepted = change_disk(world.ctx, instance.uuid, None, RemoveDisk(disk), by=FLEET)
    world.losses.remove_disk(instance, accepted.operation_id, disk)


@step(0, choices.all_disks)
def move_disk(world, name, disk):
    """It goes to the other pool."""
    instance = instance_named(world, name)
    is_in_bulk = any((listed.name, listed.pool) == (disk, BULK) for listed in instance.disks)
    placed(
        disk_move_requests.move_disk(
            world.ctx, instance.uuid, None, disk, DEFAULT_POOL if is_in_bulk else BULK, by=FLEET
        )
    )


@step(0, choices.disks_in_doubt)
def assume_current(world, name, disk):
    """The admin names the right copy."""
    instance = instance_named(world, name)
    guest = node_named(world, instance.node).host.guests.get(instance.uuid)
    require(guest and guest.disk_named(disk))
    disk_move_requests.assume_current(world.ctx, instance.uuid, disk, guest.disk_named(disk).pool, by=FLEET)


@step(0, choices.removed_disks, one_of(DEFAULT_POOL, BULK))
def reuse_name(world, name, disk, pool_name):
    add_disk(world, name, disk, pool_name)


@step(0, choices.nodes_with_worker)
def lose_pool(world, name):
    """The pool `bulk` is offline on this node until `regain_storage`."""
    pools = node_named(world, name).host.pools
    require(BULK in pools)
    pools[BULK].is_offline = True


@step(0, choices.guests)
def hold_disks(world, name):
    """The guest releases no disk until `release_disks`."""
    _running_guest(world, name).holds_disks = True


@step(0, choices.guests)
def release_disks(world, name):
    _running_guest(world, name).release_disks()


def _running_guest(world: World, name: str) -> Guest:
    instance = instance_named(world, name)
    guest = node_named(world, instance.node).host.guests.get(instance.uuid)
    require(guest and guest.state is DomainState.RUNNING)
    return guest
