"""What `fleet storage leftovers` lists, against the files in the pools."""

from collections.abc import Sequence
from unittest.mock import patch

from fleet.model.storage.leftovers import Leftover
from fleet.services.leftovers import catalogue
from tests.overlap.violation import Violation
from tests.overlap.world import World
from tests.overlap.written_data import STORE, File


def listed(world: World) -> Sequence[Leftover]:
    with patch.object(catalogue, "PARALLEL_PLACES", 1):  # the ledger has one connection
        found = catalogue.search(world.ctx).leftovers
    return sorted(found, key=lambda leftover: (leftover.name, leftover.pool or "", leftover.nodes))


def purge(world: World, leftover: Leftover) -> None:
    """The operator relies on fleet to refuse the purge of a file that a domain uses."""
    unused = [file for file in _files_of(world, leftover) if not _has_domain(world, file)]
    catalogue.purge(world.ctx, leftover.id, by="admin")
    world.losses.give_up(unused)


def check_all_are_listed(world: World) -> None:
    """After the deletes of all instances, each file with data that a node can see is a leftover."""
    pools = [pool for node in world.nodes.values() if node.is_registered for pool in node.host.pools.values()]
    visible = {
        file
        for file in world.invariants.written.files
        if file.writes and any(pool.folders is world.storages.get((file.pool, file.storage)) for pool in pools)
    }
    if not visible:
        return
    if hidden := visible.difference(*(_files_of(world, leftover) for leftover in listed(world))):
        raise Violation("written data is not among the leftovers", str(sorted(hidden)))


def _files_of(world: World, leftover: Leftover) -> list[File]:
    folder = leftover.name.partition("/")[0]
    files = [file for file in world.invariants.written.files if file.folder == folder]
    if not leftover.pool:
        return [file for file in files if file.storage == STORE]
    pool = world.nodes[leftover.nodes[0]].host.pools[leftover.pool]
    place = (leftover.pool, pool.storage or pool.host)
    return [file for file in files if (file.pool, file.storage) == place and file.disk in leftover.disks]


def _has_domain(world: World, file: File) -> bool:
    for node in world.nodes.values():
        guest = node.host.guests.get(file.folder)
        disk = guest and guest.disk_named(file.disk)
        if (
            node.is_registered
            and disk
            and node.host.pools[disk.pool].folders is world.storages[file.pool, file.storage]
        ):
            return True
    return False
