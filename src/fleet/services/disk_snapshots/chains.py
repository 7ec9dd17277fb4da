"""The chains of increments: which parent a disk's next copy gets, and which files a snapshot needs."""

from collections.abc import Collection, Iterator, Sequence

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import disk_snapshots, snapshot_checks, snapshot_holds
from fleet.model.errors import Conflict
from fleet.model.snapshots import snapshot_chains
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, DiskSnapshotState, Link, sums_part
from fleet.model.snapshots.snapshot_chains import Stored, StoredFile
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import verification
from fleet.services.disk_snapshots.sharing import unless_hanging
from fleet.services.disk_snapshots.store import DiskSnapshotStore


def choose_parents(ctx: Context, store: DiskSnapshotStore, snapshot: DiskSnapshot) -> dict[str, Link]:
    """Return a link for each disk of a snapshot that is being taken, still without sums. The parents are held.

    The copy compares sums, so any parent would give a correct increment. The disk's last snapshot gives the smallest.
    """
    db = ctx.database
    links = {disk.name: Link() for disk in snapshot.disks}
    stored = disk_snapshots.stored_of(db, snapshot.instance_uuid)
    for name in links:
        parent = next(_earlier_copies(stored, snapshot, name), None)
        if parent is None or name not in parent.links:
            continue
        chain = snapshot_chains.chain_in(stored, parent, name)
        link = snapshot_chains.link_onto(chain, name)
        if not link.parent or not _is_sound(db, store, chain, name):
            continue
        if snapshot_holds.hold_parent(db, snapshot.uuid, parent.uuid, name):
            links[name] = link
    return links


def _earlier_copies(stored: Stored, snapshot: DiskSnapshot, disk_name: str) -> Iterator[DiskSnapshot]:
    """Yield the snapshots in this disk's history, newest first. After a restore, those of the rejected data are not."""
    disk_id = (snapshot.disk_ids or {}).get(disk_name)
    copies = [
        earlier
        for earlier in stored.values()
        if earlier.state is DiskSnapshotState.READY
        and earlier.has_file_of(disk_name)
        and (earlier.disk_ids or {}).get(disk_name) == disk_id
    ]
    copies.sort(key=lambda earlier: earlier.created_at_us, reverse=True)
    for span in snapshot.descent:
        yield from (earlier for earlier in copies if span.covers(earlier.instance_uuid, earlier.taken_at_us or 0))


def _is_sound(db: Database, store: DiskSnapshotStore, chain: Sequence[DiskSnapshot], disk_name: str) -> bool:
    """Whether no damage is known in the chain or in its newest sums, and all these files are there."""
    parent = chain[0]
    files = [(member, member.part_of(disk_name)) for member in chain]
    files.append((parent, sums_part(parent.part_of(disk_name))))
    damaged = {check.file for check in snapshot_checks.damage_of(db, parent.uuid)}
    if any(StoredFile(member.uuid, part) in damaged for member, part in files):
        return False
    if unless_hanging(lambda: any(store.evident_damage(member, part) for member, part in files)):
        verification.suspect(db, parent)
        return False
    return True


def chain_of(db: Database, snapshot: DiskSnapshot, disk_name: str) -> list[DiskSnapshot]:
    """Return the snapshot and the ancestors of this disk, newest first. Raise Conflict if the ledger lacks one."""
    if not snapshot.is_increment(disk_name):
        return [snapshot]
    ancestors = disk_snapshots.stored(db, snapshot_holds.held_by(db, snapshot.uuid, disk_name))
    chain = snapshot_chains.chain_in(ancestors, snapshot, disk_name)
    if chain[-1].is_increment(disk_name):
        lost_uuid = chain[-1].links[disk_name].parent
        problem = f"disk {disk_name} of snapshot {snapshot.name} builds on snapshot {lost_uuid}, which is gone"
        raise Conflict(problem, state="damaged")
    return chain


def hold(db: Database, holder: str, uuids: Collection[str], seconds: int) -> list[DiskSnapshot]:
    """Keep the files of the ready snapshots among these, and of their chains. Return all that the holder now has.

    `snapshot_holds.renew` and `release` take the same holder.
    """
    snapshot_holds.hold(db, holder, uuids, seconds)
    return list(disk_snapshots.stored(db, snapshot_holds.held_by(db, holder)).values())
