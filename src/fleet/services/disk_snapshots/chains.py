"""The chains of increments: which parent a disk's next copy gets, and which files a snapshot needs."""

from collections.abc import Collection

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots, snapshot_holds, snapshot_hosts
from fleet.model.disk_snapshot import DiskSnapshot, Link
from fleet.model.errors import Conflict
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.sharing import SILENT_SECONDS_MAX
from fleet.services.disk_snapshots.store import DiskSnapshotStore


def choose_parents(ctx: Context, store: DiskSnapshotStore, snapshot: DiskSnapshot) -> dict[str, Link]:
    """Return a link for each disk of a snapshot that is being taken, still without sums. The parents are held."""
    db = ctx.database
    links = {disk.name: Link() for disk in snapshot.disks}
    if not ctx.configuration().incremental_snapshots or snapshot_hosts.without_chains(db, SILENT_SECONDS_MAX):
        return links
    parent = disk_snapshots.last_good(db, [snapshot.instance_uuid]).get(snapshot.instance_uuid)
    if parent is None or not store.has(parent.uuid):
        return links
    for name in links.keys() & parent.links.keys():
        if snapshot_holds.hold_parent(db, snapshot.uuid, parent.uuid, name):
            sha256 = parent.disk_contents[name].sha256
            links[name] = Link(parent=parent.uuid, parent_sha256=sha256, depth=parent.links[name].depth + 1)
    return links


def chain_of(db: Database, snapshot: DiskSnapshot, disk_name: str) -> list[DiskSnapshot]:
    """Return the snapshot and the ancestors of this disk, newest first. Raise Conflict if the ledger lacks one."""
    chain = [snapshot]
    if not snapshot.is_increment(disk_name):
        return chain
    ancestors = disk_snapshots.stored(db, snapshot_holds.held_by(db, snapshot.uuid, disk_name))
    while chain[-1].is_increment(disk_name):
        link = chain[-1].links[disk_name]
        parent = ancestors.pop(link.parent, None)
        if parent is None or parent.contents.get(parent.part_of(disk_name)) is None:
            problem = f"disk {disk_name} of snapshot {snapshot.name} builds on snapshot {link.parent}, which is gone"
            raise Conflict(problem, state="damaged")
        chain.append(parent)
    return chain


def hold(db: Database, holder: str, uuids: Collection[str], seconds: int) -> list[DiskSnapshot]:
    """Keep the files of the ready snapshots among these, and of their chains. Return all that the holder now has.

    `snapshot_holds.renew` and `release` take the same holder.
    """
    snapshot_holds.hold(db, holder, uuids, seconds)
    return list(disk_snapshots.stored(db, snapshot_holds.held_by(db, holder)).values())
