"""Finding and deleting disk snapshots."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import images, instances, reached, short_ids
from fleet.ledger.records.snapshots import (
    disk_snapshots,
    required_snapshots,
    saved_guests,
    snapshot_checks,
    snapshot_exceptions,
    snapshot_hosts,
    snapshot_policies,
    snapshot_schedules,
)
from fleet.model.access.actor import SCHEDULE, Actor
from fleet.model.access.permissions import Permission
from fleet.model.access.reach import Reach
from fleet.model.base.timestamps import format_minute
from fleet.model.data_disks import DATA_DISKS_MAX, DataDisk, as_stored
from fleet.model.disks import DEFAULT_POOL
from fleet.model.errors import Conflict, Forbidden, NoSuch, NotFound
from fleet.model.image import Image
from fleet.model.input_errors import invalid, shown
from fleet.model.instances.new_virtual_hardware import as_in_snapshot
from fleet.model.request import InstanceRequest
from fleet.model.snapshots.disk_snapshot import Content, DiskSnapshot, DiskSnapshotState
from fleet.model.spelling import suggestion
from fleet.names import qualified
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import expiry, removal, sharing
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.telemetry import get_logger, logged_errors

SAME_NAME_SHOWN_MAX: Final = 10
# Freeing files takes a listing of the whole store. In a larger store, `tidy` makes one for all deletes of a minute.
SMALL_STORE_SNAPSHOTS: Final = 1000

_log = get_logger(__name__)


def find(db: Database, reference: str, reach: Reach | None) -> DiskSnapshot:
    """Look a snapshot up by uuid, name or short id. `reach` None is an admin, who sees all."""
    by_uuid = disk_snapshots.get(db, reference)
    if by_uuid is not None and reached.among(db, reach, [by_uuid.uuid]):
        return by_uuid
    named = disk_snapshots.listing(db, reach, SAME_NAME_SHOWN_MAX, name=reference)
    if not named:
        uuid = short_ids.whole_id(db, "snapshot", reference, reach)
        abbreviated = None if uuid is None else disk_snapshots.get(db, uuid)
        if abbreviated is None:
            raise NoSuch("snapshot")
        return abbreviated
    if len(named) > 1:
        listed = ", ".join(f"{one.uuid} in namespace {one.namespace} (of {one.instance_name})" for one in named)
        raise Conflict(f"several snapshots have the name {reference}; give a uuid: {listed}", state="ambiguous")
    return named[0]


def require_ready(snapshot: DiskSnapshot) -> None:
    if snapshot.state is DiskSnapshotState.READY:
        return
    activity = "taken"
    cancel = f"have the admin stop it with `fleet operation cancel {snapshot.operation_uuid}`"
    if snapshot.is_imported:
        activity = "imported"
        full_name = qualified(snapshot.namespace, snapshot.name)
        cancel = f"stop it with `fleet snapshot delete {full_name}`"
    problem = f"snapshot {snapshot.name} is still being {activity}"
    raise Conflict(f"{problem}; wait for that, or {cancel}", state=str(snapshot.state))


def require_good(snapshot: DiskSnapshot) -> None:
    if snapshot.spoiled:
        command = f"`fleet snapshot show {snapshot.uuid}`"
        raise Conflict(f"snapshot {snapshot.name} is damaged; {command} names the files", state="damaged")


def require_good_disks(db: Database, snapshot: DiskSnapshot, disk_names: Collection[str]) -> None:
    """The other disks of a spoiled snapshot can still be restored."""
    checks = snapshot_checks.damage_of(db, snapshot.uuid) if snapshot.spoiled else []
    owners = disk_snapshots.stored(db, {check.snapshot_uuid for check in checks})
    damaged = {owner.disk_in(check.part) for check in checks if (owner := owners.get(check.snapshot_uuid))}
    for name in disk_names:
        if name in damaged:
            remedy = "choose another snapshot, or repair this one and verify it"
            raise Conflict(f"disk {name} of snapshot {snapshot.name} is damaged; {remedy}", state="damaged")


def content_of(snapshot: DiskSnapshot, disk_name: str) -> Content:
    contents = snapshot.disk_contents
    if disk_name not in contents:
        problem = f"snapshot {snapshot.name} does not hold a disk {shown(disk_name)}"
        raise NotFound(f"{problem}; it holds {', '.join(contents)}", missing="disk")
    return contents[disk_name]


def source_for(db: Database, reference: str, namespace: str) -> DiskSnapshot:
    """Return the snapshot that an instance of this namespace is to get its disk from."""
    try:
        snapshot = find(db, reference, Reach(namespace))
    except NoSuch:
        # This repeats only the request, so it does not tell a missing snapshot from a foreign one.
        problem = f"namespace {namespace} has no snapshot {shown(reference)}"
        raise NotFound(f"{problem}, and an instance cannot use those of other namespaces", missing="snapshot") from None
    require_ready(snapshot)
    return snapshot


def image_of(db: Database, snapshot: DiskSnapshot) -> Image | None:
    return images.by_id(db, snapshot.image_id) if snapshot.image_id else None


def completed_request(db: Database, namespace: str, request: InstanceRequest) -> tuple[InstanceRequest, Image | None]:
    """Return a request with the uuid of its snapshot and what follows from that one, and the snapshot's image."""
    snapshot = source_for(db, request.snapshot, namespace)
    if request.image not in {"", snapshot.image}:
        raise invalid("image", "cannot be combined with snapshot, which has the whole disk")
    if 0 < request.disk_gb < snapshot.disk_gb:
        raise invalid("disk_gb", f"must be at least {snapshot.disk_gb}, the size of snapshot {snapshot.name}")
    saved = saved_guests.get(db, snapshot.uuid)
    request = as_in_snapshot(request, snapshot, saved.request if saved else {})
    saves_all = bool(snapshot.left_out) and snapshot_policies.minimum_for(db, namespace) is not None
    values = {
        "snapshot": snapshot.uuid,
        "image": snapshot.image,
        "disk_gb": request.disk_gb or snapshot.disk_gb,
        "data_disks": _completed_disks(snapshot, request.data_disks, saves_all=saves_all),
    }
    if snapshot.pool != DEFAULT_POOL and "pool" not in request.model_fields_set:
        values["pool"] = snapshot.pool
    image = image_of(db, snapshot)
    if image is not None:
        image = replace(image, min_disk_gb=snapshot.disk_gb, firmware=snapshot.firmware)
    return request.model_copy(update=values), image


def _completed_disks(snapshot: DiskSnapshot, requested: Sequence[DataDisk], *, saves_all: bool) -> list[DataDisk]:
    """Return the snapshot's data disks with the options that the request gives them, and then its further disks.

    With `saves_all`, no disk inherits that snapshots leave it out.
    """
    inherited = [replace(disk, snapshot=disk.snapshot or saves_all) for disk in snapshot.data_disks]
    # A disk from `default`, and so each imported disk, names no pool.
    disks = {disk["name"]: DataDisk.model_construct(**disk) for disk in as_stored(inherited)}
    for index, given in enumerate(requested):
        original = disks.get(given.name, given)
        size_gb = given.size_gb or original.size_gb
        field = f"data_disks[{index}].size_gb"
        if not size_gb:
            hint = suggestion(given.name, disks)
            raise invalid(field, f"is required, because snapshot {snapshot.name} has no disk {given.name}{hint}")
        if given.name in snapshot.disk_contents and size_gb < original.size_gb:
            origin = f"the size of disk {given.name} in snapshot {snapshot.name}"
            raise invalid(field, f"must be at least {original.size_gb}, {origin}")
        options = {name: getattr(given, name) for name in given.model_fields_set}
        disks[given.name] = original.model_copy(update=options | {"size_gb": size_gb})
    if len(disks) > DATA_DISKS_MAX:
        problem = f"are {len(disks)} with those of snapshot {snapshot.name}"
        raise invalid("data_disks", f"{problem}; at most {DATA_DISKS_MAX} are allowed")
    return list(disks.values())


def delete(ctx: Context, snapshot: DiskSnapshot, *, may_waive: bool = False, by: Actor) -> None:
    """Only with `may_waive` can it be one that the cluster's policy requires."""
    if snapshot.required and not may_waive:
        detail = f"the cluster's snapshot policy requires snapshot {snapshot.name}, so only the admin can delete it"
        if snapshot.expires_at_us is not None:
            detail += f"; it expires on {format_minute(snapshot.expires_at_us)}"
        raise Forbidden(detail, permission=Permission.WAIVE_SAFEGUARDS)
    if snapshot.is_imported:
        disk_snapshots.abandon(ctx.database, snapshot.uuid)  # an unfinished one has no operation to cancel
    else:
        require_ready(snapshot)
    _delete(ctx, snapshot, reason="requested", by=by)


def _delete(ctx: Context, snapshot: DiskSnapshot, *, reason: str, by: Actor) -> None:
    db = ctx.database
    disk_snapshots.delete(db, snapshot, reason=reason, by=by)
    if db.is_dry_run:
        return
    with logged_errors(_log, "snapshot.files_left", snapshot=snapshot.uuid):  # then `tidy` frees the space
        state = disk_snapshots.states(db, [snapshot.uuid]).get(snapshot.uuid)
        if state is DiskSnapshotState.HIDDEN and not disk_snapshots.are_more_than(db, SMALL_STORE_SNAPSHOTS):
            removal.reclaim(db, sharing.proven_store(ctx), snapshot.instance_uuid)
        elif state is DiskSnapshotState.DELETED:
            DiskSnapshotStore(ctx.settings).remove(snapshot.uuid)


def rotate(ctx: Context, instance_uuid: str) -> None:
    """Delete the scheduled snapshots beyond the instance's `snapshot_keep`, unless the cluster's policy requires them.

    One that is being read goes next time, and the last good one stays until a later one is good.
    """
    keep_last_copies(ctx.database, instance_uuid)
    required_count = snapshot_exceptions.required_count(ctx.database, instance_uuid)
    if required_count is not None:
        required_snapshots.release_beyond(ctx.database, instance_uuid, required_count)
    for snapshot in disk_snapshots.beyond_rotation(ctx.database, instance_uuid):
        if snapshot.has_increments and _awaits_read_back(ctx.database, snapshot):
            continue
        with suppress(Conflict):
            _delete(ctx, snapshot, reason=disk_snapshots.ROTATION, by=SCHEDULE)


def _awaits_read_back(db: Database, old: DiskSnapshot) -> bool:
    """stored(0.4.0): its snapshots were not read back on arrival, so the verifier has to do that."""
    stored = disk_snapshots.stored_of(db, old.instance_uuid).values()
    later = [snapshot for snapshot in stored if snapshot.is_good and snapshot.created_at_us > old.created_at_us]
    if any(snapshot.links or snapshot.verified_at_us for snapshot in later):
        return False
    for snapshot in later:
        snapshot_checks.request(db, snapshot)
    return bool(later)


def keep_last_copies(db: Database, instance_uuid: str) -> None:
    """Take the last scheduled snapshot of each data disk that the instance no longer has out of the rotation.

    Every rotation begins with this, so it does not matter in which way a disk went.
    """
    snapshots = disk_snapshots.scheduled_with_data_disks(db, instance_uuid)
    instance = instances.get(db, instance_uuid) if snapshots else None
    if instance is None:
        return
    covered = {(disk.name, instance.disk_ids.get(disk.name)) for disk in instance.disks}
    for snapshot in snapshots:
        ids = snapshot.disk_ids or {}
        only_here = {(disk.name, ids.get(disk.name)) for disk in snapshot.disks} - covered
        if only_here and snapshot.rotating:
            disk_snapshots.keep_for(db, snapshot, sorted(name for name, _ in only_here))
        if snapshot.is_good:
            covered |= only_here


def tidy(ctx: Context) -> None:
    """Renew this host's marker, let snapshots expire, and remove what deleted and failed snapshots have left.

    A complete snapshot is removed only if its row says `deleted`. The lack of a row may mean that the ledger is behind.
    """
    db = ctx.database
    folder = DiskSnapshotStore(ctx.settings).folder
    # The first snapshot creates the folder. A schedule must know beforehand whether it can.
    if not snapshot_schedules.exist(db) and not sharing.unless_hanging(folder.is_dir):
        return
    store = sharing.proven_store(ctx)
    snapshot_hosts.forget_silent(db, sharing.SILENT_SECONDS_MAX)
    with logged_errors(_log, "snapshots.not_expired"):
        expiry.advance(db)
    with logged_errors(_log, "snapshots.hidden_files_left"):
        removal.reclaim(db, store)
    deleted = disk_snapshots.deleted(db)
    for uuid in deleted:
        store.remove(uuid)
    disk_snapshots.forget(db, deleted, DiskSnapshotState.DELETED)
    disk_snapshots.forget(db, disk_snapshots.failed(db), DiskSnapshotState.CREATING)
    snapshot_checks.forget_removed(db)
    for uuid in store.incoming_uuids():
        snapshot = disk_snapshots.get(db, uuid)
        if snapshot is None or snapshot.state is DiskSnapshotState.READY:
            store.remove_incoming(uuid)
