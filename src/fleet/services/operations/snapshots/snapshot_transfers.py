"""How a node reads the files of the disk snapshot that it is installing.

Each transfer belongs to a lease, and ends soon after that lease does.
"""

from collections.abc import Iterator
from typing import BinaryIO, Final

from fleet.ledger.records import operations
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.base.units import MIB
from fleet.model.disks import ROOT
from fleet.model.errors import Conflict, Forbidden, OperationLeaseLost
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation_params import RestoreParams, RevivalParams
from fleet.model.snapshots.disk_snapshot import VARIABLES, DiskSnapshot
from fleet.services.base.calls import NodeCallLane, NodeScope
from fleet.services.disk_snapshots import reading, verification
from fleet.services.disk_snapshots.store import DiskSnapshotStore, store_errors
from fleet.services.operations.engine.held_operation import HeldOperation, Lease, Text, operation_call
from fleet.services.operations.moves import evacuate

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


def open_variables(scope: NodeScope, lease: Lease) -> Download:
    watch = LeaseWatch(scope, lease)
    snapshot = _being_installed(watch.operation, ROOT)  # the variables go with the root disk
    if VARIABLES not in snapshot.contents:
        raise Conflict(f"snapshot {snapshot.name} has no UEFI variables")
    file = DiskSnapshotStore(scope.ctx.settings).open(snapshot, VARIABLES)
    return Download(file, snapshot.contents[VARIABLES].size_bytes, watch)


def read_range(scope: NodeScope, lease: Lease, *, disk_name: str, file_id: str, span: range) -> bytes:
    snapshot = _being_installed(LeaseWatch(scope, lease).operation, disk_name)
    store = DiskSnapshotStore(scope.ctx.settings)
    return reading.read_range(scope.db, store, snapshot, disk_name=disk_name, file_id=file_id, span=span)


@operation_call("snapshot.report_damage", *OperationKind, lane=NodeCallLane.STORE)
def report_damage(operation: HeldOperation, disk_name: Text) -> None:
    """The node's word spoils no snapshot: it only has the files verified next."""
    verification.suspect(operation.db, _being_installed(operation, disk_name))


def _being_installed(operation: HeldOperation, disk_name: str) -> DiskSnapshot:
    uuid = _installed_by(operation)
    if uuid is None:
        raise Forbidden("this operation reads no snapshot")
    snapshot = disk_snapshots.get(operation.db, uuid)
    if snapshot is None:
        raise Conflict("the snapshot was deleted")
    if disk_name not in (disk.name for disk in snapshot.chosen(operation.leased.only_disks)):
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
