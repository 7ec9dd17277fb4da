"""What a node may do with the files of disk snapshots: write the one that it is taking, and read the one that it is
installing. Each transfer belongs to a lease, and ends soon after that lease does.
"""

from collections.abc import Iterator
from typing import BinaryIO, Final

from fleet.ledger.records import operations
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.disk_snapshot import VARIABLES, DiskSnapshot
from fleet.model.errors import Conflict, Forbidden, OperationLeaseLost
from fleet.model.lifecycle import OperationKind
from fleet.model.operation_params import RestoreParams, RevivalParams
from fleet.model.units import MIB
from fleet.services.base.calls import Lane, NodeScope
from fleet.services.disk_snapshots import reading, verification
from fleet.services.disk_snapshots.store import DiskSnapshotStore, Upload, store_errors
from fleet.services.operations.engine.held_operation import HeldOperation, Lease, Text, operation_call
from fleet.services.operations.moves import evacuate
from fleet.services.operations.snapshots.snapshot import being_taken

PIECE_BYTES: Final = 2 * MIB
CHECK_SECONDS: Final = 2.0


class LeaseWatch:
    """Raises OperationLeaseLost unless the node holds the lease: at first, and in `check` every few seconds."""

    def __init__(self, scope: NodeScope, lease: Lease) -> None:
        self._scope = scope
        self._lease = lease
        self.operation = self._read()

    def check(self) -> None:
        if self._scope.ctx.elapsed() - self._read_at >= CHECK_SECONDS:
            self._read()

    def _read(self) -> HeldOperation:
        self._read_at = self._scope.ctx.elapsed()
        leased = operations.held(self._scope.db, self._lease.uuid, self._lease.number)
        if leased is None or not self._scope.allows(leased.node_id):
            raise OperationLeaseLost
        return HeldOperation(self._scope, leased)


class LeasedUpload(Upload):
    def __init__(self, scope: NodeScope, lease: Lease, part: str) -> None:
        self._watch = LeaseWatch(scope, lease)
        operation = self._watch.operation
        if operation.leased.kind is not OperationKind.SNAPSHOT:
            raise Forbidden(f"an operation of kind {operation.leased.kind} writes no snapshot")
        snapshot = being_taken(operation)
        reserved = snapshot.contents.get(part)
        if reserved is None or not reserved.size_bytes:
            raise Conflict(f"no space is reserved for the {part}")
        super().__init__(DiskSnapshotStore(scope.ctx.settings), snapshot.uuid, part, reserved)

    def write(self, piece: bytes) -> None:
        self._watch.check()
        super().write(piece)


class Download:
    """An open file of a snapshot. It stays readable on a local file system even if the snapshot is deleted."""

    def __init__(self, file: BinaryIO, size_bytes: int, watch: LeaseWatch | None = None) -> None:
        self._file = file
        self._watch = watch
        self.size_bytes = size_bytes

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.read, b"")

    @store_errors()
    def read(self) -> bytes:
        if self._watch is not None:
            self._watch.check()
        return self._file.read(PIECE_BYTES)

    def close(self) -> None:
        self._file.close()


def open_download(scope: NodeScope, lease: Lease, part: str) -> Download:
    watch = LeaseWatch(scope, lease)
    snapshot = _being_installed(watch.operation)
    if part not in snapshot.contents:
        problem = f"snapshot {snapshot.name} has the parts {', '.join(snapshot.contents)}, but not {part}"
        raise Conflict(f"{problem}; upgrade the node's worker and all control hosts")
    chosen = snapshot.chosen(watch.operation.leased.only_disks)
    # compat(0.3.0): its workers install every disk, but none before they have all.
    if part not in {VARIABLES, *(snapshot.part_of(disk.name) for disk in chosen)}:
        raise Conflict(f"this operation does not restore the part {part}; upgrade the node's worker")
    if part != VARIABLES:
        reading.require_whole_files(snapshot, watch.operation.leased.only_disks, "upgrade the node's worker")
    file = DiskSnapshotStore(scope.ctx.settings).open(snapshot, part)
    return Download(file, snapshot.contents[part].size_bytes, watch)


def read_range(scope: NodeScope, lease: Lease, *, disk_name: str, file_id: str, span: range) -> bytes:
    snapshot = _being_installed(LeaseWatch(scope, lease).operation, disk_name)
    store = DiskSnapshotStore(scope.ctx.settings)
    return reading.read_range(scope.db, store, snapshot, disk_name=disk_name, file_id=file_id, span=span)


@operation_call("snapshot.report_damage", *OperationKind, lane=Lane.STORE)
def report_damage(operation: HeldOperation, disk_name: Text) -> None:
    """The node's word spoils no snapshot: it only has the files verified next."""
    verification.suspect(operation.db, _being_installed(operation, disk_name))


def _being_installed(operation: HeldOperation, disk_name: str | None = None) -> DiskSnapshot:
    uuid = _installed_by(operation)
    if uuid is None:
        raise Forbidden("this operation reads no snapshot")
    snapshot = disk_snapshots.get(operation.db, uuid)
    if snapshot is None:
        raise Conflict("the snapshot was deleted")
    if disk_name is not None and disk_name not in (disk.name for disk in snapshot.chosen(operation.leased.only_disks)):
        raise Forbidden(f"this operation does not restore a disk {disk_name}")
    return snapshot


def _installed_by(operation: HeldOperation) -> str | None:
    leased = operation.leased
    instance = operation.instance()
    if instance is None:
        return None
    match leased.kind:
        case OperationKind.CREATE:
            return instance.request.get("snapshot")
        case OperationKind.RESTORE:
            return RestoreParams.of(leased.params).snapshot
        case OperationKind.REVIVE:
            return RevivalParams.of(leased.params).snapshot
        case OperationKind.EVACUATE:
            return evacuate.snapshot_of(leased, instance)
    return None
