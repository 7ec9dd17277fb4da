"""Hosts that lose their guests, and `fleet ctl restore-guests`."""

from unittest.mock import patch

from fleet.services.audit import missing_guests, revival_placement
from fleet.services.audit.revival import Order, revive_guests
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.steps.base import ADMIN, instance_named, node_named, require, step


@step(0, choices.nodes_with_worker, one_of("", "", "keeps-disks"))
def reinstall(world, name, keeps_disks=""):
    """The host returns without its domains, and with empty local pools. The ledger is behind it from now on."""
    node = node_named(world, name)
    require(node.host.is_on and not any(other.host.transfers for other in world.nodes.values()))
    node.kill_worker()
    node.host.power_off()
    world.was_restored = True
    node.host.guests.clear()
    if not keeps_disks:
        world.losses.give_up(file for file in world.invariants.written.files if file.storage == name)
        for pool in node.host.pools.values():
            if not pool.storage:
                pool.folders.clear()
    node.host.power_on()
    node.start_worker()
    node.sample()


@step(0)
def restore_guests(world, rebuilt=""):
    """`rebuilt` names an instance that may get empty disks."""
    uuids = [instance_named(world, rebuilt).uuid] if rebuilt else []
    # The ledger has one connection.
    with patch.object(missing_guests, "PARALLEL_NODES", 1), patch.object(revival_placement, "PARALLEL_NODES", 1):
        revive_guests(world.ctx, Order(uuids=uuids, rebuild=bool(rebuilt), by=ADMIN.by))
