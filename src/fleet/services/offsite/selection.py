"""What a set gets: each good snapshot with its ancestors, and the files of the images."""

from collections.abc import Collection
from typing import Final

from fleet.config import Settings
from fleet.ledger.db.database import Database
from fleet.ledger.records import images
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, DiskSnapshotState
from fleet.names import qualified
from fleet.services.disk_snapshots import chains
from fleet.services.disk_snapshots.sharing import unless_hanging
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.images.image_store import ImageStore
from fleet.services.offsite.index import Entry, Index, absent, entry_of

HOLD_SECONDS: Final = 6 * 3600  # the run renews them; they need only outlast an outage of the database


def hold_all(db: Database, holder: str) -> list[DiskSnapshot]:
    ready = [uuid for uuid, state in disk_snapshots.states(db).items() if state is DiskSnapshotState.READY]
    return chains.hold(db, holder, ready, HOLD_SECONDS)


def select(db: Database, settings: Settings, held: Collection[DiskSnapshot]) -> tuple[Index, list[str]]:
    """Return the index, and the snapshots and images that it lacks.

    A damaged snapshot stays out, because a file that cannot be read would fail every run. It counts as lacking unless
    the set has another snapshot of its guest, so that the older sets with that guest are kept.
    """
    store = DiskSnapshotStore(settings)
    unless_hanging(store.uuids)
    entries = []
    lacking = []
    saved_guests = {snapshot.instance_uuid for snapshot in held if snapshot.is_good}
    for snapshot in held:
        is_replaced = snapshot.spoiled and snapshot.instance_uuid in saved_guests
        if snapshot.state is not DiskSnapshotState.READY or is_replaced:
            continue
        entry = _stored_entry(db, store, snapshot) if snapshot.is_good else None
        if entry is None:
            lacking.append(f"snapshot {qualified(snapshot.namespace, snapshot.name)}")
        else:
            entries.append(entry)
    if lacking and not entries:  # such a set must not become the newest
        remedy = "mount the store, or repair them with `fleet ctl offsite fetch`"
        raise Conflict(f"SNAPSHOTS_PATH has none of the snapshots intact; {remedy}", state="store_not_shared")

    image_store = ImageStore(settings.blobs_path)
    from_urls = images.url_file_sizes(db)
    image_sizes = {}
    for file in images.needed_files(db):
        if image_store.has(file.sha256, file.size_bytes):
            image_sizes[file.sha256] = file.size_bytes
        elif file.sha256 not in from_urls:
            lacking.append(f"image file {file.sha256[:12]}")
    # restic would store a symbolic link among the parent folders as a link.
    index = Index(
        snapshots_path=store.folder.resolve(),
        images_path=image_store.folder.resolve(),
        snapshots=entries,
        images=image_sizes,
    )
    return index, lacking


def _stored_entry(db: Database, store: DiskSnapshotStore, snapshot: DiskSnapshot) -> Entry | None:
    try:
        ancestors = {disk.name: chains.chain_of(db, snapshot, disk.name)[1:] for disk in snapshot.disks}
    except Conflict:
        return None
    entry = entry_of(snapshot, ancestors)
    return None if absent(entry.files, store.folder) else entry
