"""The rules of chains: when a chain ends, and which files a set of snapshots needs."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from fleet.model.snapshots.disk_snapshot import DiskSnapshot, DiskSnapshotState, Link, sums_part

LINKS_MAX: Final = 30  # of a chain, with its full copy
LENGTHS: Final = 15  # a chain ends at one of this many lengths
NIGHT_US: Final = 86_400 * 1_000_000

Stored = Mapping[str, DiskSnapshot]  # ready and hidden snapshots, by uuid


class StoredFile(NamedTuple):
    snapshot_uuid: str
    part: str


def parent_of(stored: Stored, snapshot: DiskSnapshot, disk_name: str) -> DiskSnapshot | None:
    """None: it has a full copy, or the file that it builds on is not among the stored ones."""
    link = snapshot.links.get(disk_name, Link())
    parent = stored.get(link.parent)
    if parent is None or not parent.has_file_of(disk_name):
        return None
    return parent if parent.disk_contents[disk_name].sha256 == link.parent_sha256 else None


def is_orphan(stored: Stored, snapshot: DiskSnapshot, part: str) -> bool:
    disk_name = snapshot.disk_in(part)
    return disk_name is not None and snapshot.is_increment(disk_name) and parent_of(stored, snapshot, disk_name) is None


def chain_in(stored: Stored, snapshot: DiskSnapshot, disk_name: str) -> list[DiskSnapshot]:
    """Return the snapshot and this disk's ancestors, newest first. If the last is an increment, the chain is broken."""
    chain = [snapshot]
    for _ in range(snapshot.links.get(disk_name, Link()).depth):
        parent = parent_of(stored, chain[-1], disk_name)
        if parent is None:
            break
        chain.append(parent)
    return chain


def links_allowed(base: DiskSnapshot, disk_name: str) -> int:
    return base.links.get(disk_name, Link()).planned_links or LINKS_MAX


def with_planned_lengths(new: DiskSnapshot, earlier: Iterable[DiskSnapshot]) -> DiskSnapshot:
    """Let each chain that `new` begins end in the night with the fewest full copies, if it gets one link a night.

    `earlier` are the fleet's snapshots with a full copy, newest first. Nights count from `new`, so no zone matters.
    """
    full_disks = [name for name, link in new.links.items() if not link.parent]
    seen = {(new.instance_uuid, name) for name in full_disks}
    copies_by_night = Counter[int]()
    for base in earlier:
        nights_ago = round(((new.taken_at_us or 0) - (base.taken_at_us or 0)) / NIGHT_US)
        for name, link in base.links.items():
            if not link.parent and (base.instance_uuid, name) not in seen:
                seen.add((base.instance_uuid, name))
                copies_by_night[links_allowed(base, name) - nights_ago] += 1
    links = dict(new.links)
    for name in full_disks:
        length = min(range(LINKS_MAX, LINKS_MAX - LENGTHS, -1), key=lambda night: copies_by_night[night])
        copies_by_night[length] += 1
        links[name] = replace(links[name], planned_links=length)
    return replace(new, links=links)


def link_onto(chain: Sequence[DiskSnapshot], disk_name: str) -> Link:
    """Return the link of the disk's next copy: an increment, unless the chain is broken, too long or too heavy."""
    parent = chain[0]
    base = chain[-1]
    if base.is_increment(disk_name) or len(chain) >= links_allowed(base, disk_name):
        return Link()
    *increments_bytes, base_bytes = (member.disk_contents[disk_name].size_bytes for member in chain)
    if sum(increments_bytes) > base_bytes:
        return Link()
    return Link(
        parent=parent.uuid,
        parent_sha256=parent.disk_contents[disk_name].sha256,
        depth=len(chain),
        ancestors_bytes=base_bytes + sum(increments_bytes),
    )


def files_to_read(stored: Stored, snapshot: DiskSnapshot) -> list[StoredFile]:
    """Return the files that a restore of the snapshot reads. It checks the blocks against the snapshot's own sums."""
    files = [StoredFile(snapshot.uuid, part) for part in snapshot.contents]
    for name in filter(snapshot.has_file_of, snapshot.links):
        files += [StoredFile(older.uuid, older.part_of(name)) for older in chain_in(stored, snapshot, name)[1:]]
    return files


def replaced_bytes(stored: Stored, new: DiskSnapshot, rotated: Collection[str]) -> int:
    """Return the bytes that a scheduled snapshot replaces. `stored` are its instance's, and `rotated` go with it.

    A chain outlives its successor's full copy until the rotation has dropped its last member. If the limits counted it
    meanwhile, they would refuse the very snapshots that let it go. So one such chain of each disk is replaced too.
    """
    ready = [snapshot for snapshot in stored.values() if snapshot.state is DiskSnapshotState.READY]
    replaced = _kept_for(stored, ready) - _kept_for(stored, [new, *(old for old in ready if old.uuid not in rotated)])
    lasting = _kept_for(stored, [new, *(old for old in ready if not old.rotating)])
    for disk in new.disks:
        outgoing = [files - lasting for files in _chains_beside(stored, new, disk.name)]
        replaced |= max(outgoing, key=lambda files: _bytes_of(stored, files), default=set())
    return _bytes_of(stored, replaced)


def _kept_for(stored: Stored, snapshots: Iterable[DiskSnapshot]) -> set[StoredFile]:
    files = set()
    walked = set()  # a schedule may keep a thousand snapshots, and most share their ancestors
    for snapshot in snapshots:
        files |= {StoredFile(snapshot.uuid, part) for part in snapshot.contents}
        for name in snapshot.links:
            ancestor = parent_of(stored, snapshot, name)
            while ancestor is not None and (ancestor.uuid, name) not in walked:
                walked.add((ancestor.uuid, name))
                files |= _files_of_disk(ancestor, name)
                ancestor = parent_of(stored, ancestor, name)
    return files


def _chains_beside(stored: Stored, new: DiskSnapshot, disk_name: str) -> list[set[StoredFile]]:
    """Return the files of each chain of this disk that has an increment, and that `new` does not continue."""
    by_base = defaultdict[str, set[StoredFile]](set)
    increments = [old for old in stored.values() if old.is_increment(disk_name) and old.has_file_of(disk_name)]
    parent_uuids = {increment.links[disk_name].parent for increment in increments}
    for tip in (increment for increment in increments if increment.uuid not in parent_uuids):
        chain = chain_in(stored, tip, disk_name)
        by_base[chain[-1].uuid].update(*(_files_of_disk(member, disk_name) for member in chain))
    by_base.pop(chain_in(stored, new, disk_name)[-1].uuid, None)
    return list(by_base.values())


def _files_of_disk(snapshot: DiskSnapshot, disk_name: str) -> set[StoredFile]:
    part = snapshot.part_of(disk_name)
    return {StoredFile(snapshot.uuid, part), StoredFile(snapshot.uuid, sums_part(part))}


def _bytes_of(stored: Stored, files: Iterable[StoredFile]) -> int:
    return sum(stored[file.snapshot_uuid].contents[file.part].size_bytes for file in files)
