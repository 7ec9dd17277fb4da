"""Hosts that lose their guests, and `fleet ctl restore-guests`."""

from unittest.mock import patch

from fleet.services.leftovers import catalogue
from fleet.services.revival import missing_guests, revival_placement
from fleet.services.revival.revival import Order, revive_guests
from tests.overlap import choices
from tests.overlap.choices import one_of
from tests.overlap.steps.base import ADMIN, node_named, require, step


@step(0, choices.nodes_with_worker, one_of("", "", "keeps-disks"))
def reinstall(world, name, keeps_disks=""):
    """The host returns without its domains, and with empty local pools. The ledger is behind it from now on."""
    node = node_named(world, name)
    require(node.host.is_on and not any(other.host.transfers for other in world.nodes.values()))
    node.kill_worker()
    node.host.power_off()
    _break_history(world)
    node.host.guests.clear()
    if not keeps_disks:
        files = world.invariants.written.files
        lost = {(file.folder, file.disk) for file in files if file.storage == name}
        # This includes the copy that a finished migration is about to remove from its source.
        world.losses.give_up(file for file in files if (file.folder, file.disk) in lost)
        for pool in node.host.pools.values():
            if not pool.storage:
                pool.folders.clear()
    node.host.power_on()
    node.start_worker()
    node.sample()


@step(0)
def restore_guests(world):
    revive(world)


def revive(world, **order):
    with (  # the ledger has one connection
        patch.object(missing_guests, "PARALLEL_NODES", 1),
        patch.object(revival_placement, "PARALLEL_NODES", 1),
        patch.object(catalogue, "PARALLEL_PLACES", 1),
    ):
        revivals = revive_guests(world.ctx, Order(by=ADMIN.by, **order))
    if any(revival.operation_id for revival in revivals):
        _break_history(world)  # also for a removed node, whose disks the other checks still expect
    return revivals


def _break_history(world):
    """The checks that follow a disk through its life end here. The ledger must still come to agree with the hosts."""
    if not world.was_restored:
        world.has_only_lost_guests = True
    world.was_restored = True
