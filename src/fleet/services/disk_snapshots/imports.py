"""A snapshot from a client's qcow2 files. Each step is safe to repeat.

| step       | leaves                                                                   |
|------------|--------------------------------------------------------------------------|
| `begin`    | the row in state `creating`, which holds the name and the files' sizes   |
| upload     | a file in the store's folder `incoming`, with the announced SHA-256      |
| `complete` | a complete snapshot in the store, and then the state `ready`             |

An import that receives nothing for `IMPORT_IDLE_SECONDS_MAX` no longer counts, and `catalogue.tidy` removes its files.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import images
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import Adding
from fleet.model.access.actor import Actor
from fleet.model.access.reach import Reach
from fleet.model.disks import Disk
from fleet.model.errors import Conflict, NameTaken, NotFound
from fleet.model.image import IMPORTED_PREFIX, Firmware, Image, without_file
from fleet.model.snapshots.descent import new_disk
from fleet.model.snapshots.disk_snapshot import (
    IMPORT_IDLE_SECONDS_MAX,
    VARIABLES,
    Content,
    DiskSnapshot,
    DiskSnapshotState,
)
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import audit_entries, catalogue, checks, limits
from fleet.services.disk_snapshots.sharing import proven_store
from fleet.services.disk_snapshots.store import DiskSnapshotStore, Manifest, Upload, store_errors
from fleet.storage.firmware_state import HEADER_BYTES, has_header

OPEN_MAX: Final = 4  # unfinished imports of one namespace
RENEW_SECONDS: Final = 2.0
_ENDED: Final = (
    f"no such import: it may have been cancelled, or received nothing for {IMPORT_IDLE_SECONDS_MAX // 60} minutes"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NewImport:
    name: str
    namespace: str
    cpus: int
    memory_mb: int
    arch: str
    firmware: Firmware


def check(ctx: Context, wanted: NewImport, size_bytes: int = 0) -> None:
    """Raise what `begin` would raise now. A client asks before it converts its files, which can take hours."""
    _require_possible(ctx, proven_store(ctx), _new_snapshot(ctx, wanted), size_bytes)


def begin(
    ctx: Context,
    wanted: NewImport,
    disks: Sequence[Disk],
    contents: Mapping[str, Content],
    variables: Content | None = None,
    *,
    by: Actor,
) -> DiskSnapshot:
    """`disks` has the root disk first, and `contents` the file of each by its name."""
    db = ctx.database
    store = proven_store(ctx)
    root, *data_disks = disks
    snapshot = _new_snapshot(ctx, wanted).with_contents(contents)
    snapshot = replace(
        snapshot, disk_gb=root.size_gb, data_disks=tuple(data_disks), disk_ids={} if data_disks else None
    )
    if variables is not None:
        snapshot = snapshot.with_part(VARIABLES, variables)
    for earlier in disk_snapshots.listing(
        db, Reach(wanted.namespace), 1, name=wanted.name, state=DiskSnapshotState.CREATING
    ):
        if _is_repeat(snapshot, earlier):
            return earlier
    _require_possible(ctx, store, snapshot, snapshot.stored_bytes)
    snapshot = replace(snapshot, image_id=images.remember(db, _image_of(ctx, wanted)))
    event = audit_entries.event_of(snapshot, "snapshot import begun", by)
    if isinstance(apply(db, [Plan(disk_snapshot=Adding(snapshot), events=(event,))])[0], Outdated):
        _require_free_name(db, snapshot)
        raise Conflict(f"namespace {wanted.namespace} is being changed by others; try again")
    try:  # concurrent imports have passed the same checks, and only now see each other
        _require_few_others(db, snapshot)
        limits.reserve(ctx, store, snapshot)
    except Conflict:
        disk_snapshots.abandon(db, snapshot.uuid)
        raise
    return snapshot


def _new_snapshot(ctx: Context, wanted: NewImport) -> DiskSnapshot:
    """It has no disks yet."""
    uuid = ctx.new_uuid()
    moment_us = now_us(ctx.database)
    return DiskSnapshot(
        uuid=uuid,
        name=wanted.name,
        namespace=wanted.namespace,
        instance_uuid=uuid,
        instance_name="",
        operation_uuid="",
        cpus=wanted.cpus,
        memory_mb=wanted.memory_mb,
        disk_gb=0,
        image=_image_of(ctx, wanted).name,
        image_id=None,
        firmware=wanted.firmware,
        scheduled=False,
        rotating=False,
        created_at_us=moment_us,
        taken_at_us=moment_us,
        descent=new_disk(uuid),
    )


def _image_of(ctx: Context, wanted: NewImport) -> Image:
    """Placement reads a guest's architecture and firmware from its image. So an import gets one that has no file.

    It is stored as a removed image, and all imports that boot in the same way share it.
    """
    return without_file(ctx.new_uuid(), IMPORTED_PREFIX + wanted.arch, wanted.arch, wanted.firmware)


def _is_repeat(new: DiskSnapshot, earlier: DiskSnapshot) -> bool:
    compared = ("is_imported", "disks", "contents", "cpus", "memory_mb", "image", "firmware")
    return all(getattr(new, name) == getattr(earlier, name) for name in compared)


def _require_possible(ctx: Context, store: DiskSnapshotStore, snapshot: DiskSnapshot, size_bytes: int) -> None:
    _require_free_name(ctx.database, snapshot)
    _require_few_others(ctx.database, snapshot)
    checks.require_plausible_sizes(snapshot)
    limits.require_room(ctx, store, snapshot, size_bytes)


def _require_free_name(db: Database, snapshot: DiskSnapshot) -> None:
    for other in disk_snapshots.listing(db, Reach(snapshot.namespace), 1, name=snapshot.name):
        remedy = "choose another name"
        if other.is_imported and other.state is DiskSnapshotState.CREATING:
            remedy += f", or cancel that unfinished import with `fleet snapshot delete {other.uuid}`"
        raise NameTaken(f"namespace {snapshot.namespace} has a snapshot named {snapshot.name}; {remedy}")


def _require_few_others(db: Database, snapshot: DiskSnapshot) -> None:
    if disk_snapshots.imports_beside(db, snapshot) >= OPEN_MAX:
        problem = f"namespace {snapshot.namespace} has {OPEN_MAX} unfinished imports"
        raise Conflict(f"{problem}; wait for one, or cancel it with `fleet snapshot delete`", state="import_limit")


def find(db: Database, uuid: str, namespace: str | None) -> DiskSnapshot:
    """Return an import, which may be complete. `namespace` None is an admin, who sees all."""
    snapshot = disk_snapshots.get(db, uuid)
    if snapshot is None or not snapshot.is_imported or namespace not in {None, snapshot.namespace}:
        raise NotFound(_ENDED, missing="import")
    return snapshot


class ImportUpload(Upload):
    """It keeps its import alive, and removes an earlier upload of the same disk: only one has space reserved."""

    def __init__(self, ctx: Context, snapshot: DiskSnapshot, disk_name: str | None) -> None:
        """Without `disk_name`, it takes the UEFI variables."""
        if snapshot.state is DiskSnapshotState.READY:
            raise Conflict(f"snapshot {snapshot.name} is complete, and never changes", state=str(snapshot.state))
        if disk_name is not None:
            reserved = catalogue.content_of(snapshot, disk_name)
            part = snapshot.part_of(disk_name)
        elif VARIABLES in snapshot.contents:
            reserved = snapshot.contents[VARIABLES]
            part = VARIABLES
        else:
            raise NotFound(f"the import of snapshot {snapshot.name} has announced no variables", missing="variables")
        self._ctx = ctx
        self._renew(snapshot.uuid)
        store = DiskSnapshotStore(ctx.settings)
        store.remove_uploads(snapshot.uuid, part, reserved.sha256)
        super().__init__(store, snapshot.uuid, part, reserved)

    @store_errors()
    def write(self, piece: bytes) -> None:
        if self._ctx.elapsed() - self._renewed_at >= RENEW_SECONDS:
            self._renew(self._uuid)
        if not self._path.exists():
            raise Conflict("the import was cancelled, or another upload of this disk has begun")
        super().write(piece)

    def _renew(self, uuid: str) -> None:
        self._renewed_at = self._ctx.elapsed()
        if not disk_snapshots.renew_import(self._ctx.database, uuid):
            raise NotFound(_ENDED, missing="import")


@store_errors()
def _require_plain_variables(store: DiskSnapshotStore, snapshot: DiskSnapshot) -> None:
    """The swtpm of all guests on a node run as one user, so they read only states that a swtpm has written."""
    if VARIABLES in snapshot.contents:
        with store.upload_path(snapshot.uuid, VARIABLES, snapshot.variables_sha256).open("rb") as file:
            if has_header(file.read(HEADER_BYTES)):
                raise Conflict("the variables include the state of a TPM, which cannot be imported", state="damaged")


def complete(ctx: Context, snapshot: DiskSnapshot, *, by: Actor) -> DiskSnapshot:
    db = ctx.database
    if snapshot.state is DiskSnapshotState.READY:
        return snapshot
    store = proven_store(ctx)
    if not store.has(snapshot.uuid):
        checked = replace(checks.checked_uploads(store, snapshot), state=DiskSnapshotState.READY)
        _require_plain_variables(store, checked)
        store.publish(Manifest.of(checked, catalogue.image_of(db, checked)))
    disk_snapshots.complete_import(db, store.manifest(snapshot.uuid).snapshot, by=by)
    return find(db, snapshot.uuid, None)
