"""How a node streams a snapshot under its lease: it reads its parents' sums, sends pieces, and has them read back."""

import base64
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Final

from pydantic import Field

from fleet.ledger.records.snapshots import snapshot_schedules
from fleet.model.base.units import GIB, MIB
from fleet.model.errors import Conflict, Forbidden
from fleet.model.lifecycle import OperationKind
from fleet.model.snapshots.disk_snapshot import VARIABLES, Content, DiskSnapshot, sums_part
from fleet.services.base.calls import NodeCallLane, NodeScope
from fleet.services.disk_snapshots import chains, checks, limits, verification
from fleet.services.disk_snapshots.pieces import IncomingPart, ReadBack, Sent
from fleet.services.disk_snapshots.store import DiskSnapshotStore, store_errors
from fleet.services.operations.engine.held_operation import HeldOperation, Lease, operation_call
from fleet.services.operations.snapshots.snapshot import being_taken
from fleet.services.operations.snapshots.snapshot_transfers import LeaseWatch

SUMS_PIECE_BYTES: Final = MIB
# A reservation runs ahead of its upload by an eighth, so that most pieces need no transaction.
AHEAD_DIVISOR: Final = 8
AHEAD_BYTES_MAX: Final = GIB


@dataclass(frozen=True, slots=True)
class PartUpload:
    lease: Lease
    part: str
    is_second: bool = False  # the node has given up the disk's parent, and begun again


def write_piece(scope: NodeScope, upload: PartUpload, offset: int, piece: bytes | bytearray | memoryview) -> None:
    """Raise Conflict if the store or the namespace's limit has no room for it."""
    operation = LeaseWatch(scope, upload.lease).operation
    snapshot = _streamed(operation, upload.part)
    incoming = _incoming(scope, snapshot, upload)
    end = offset + len(piece)
    if end > _reserved_bytes(snapshot, upload.part):
        _reserve(operation, incoming.store, snapshot, upload.part, end, len(piece))
    incoming.write(offset, piece)


def read_back(scope: NodeScope, upload: PartUpload, sent: Sent) -> Generator[ReadBack, None, None]:
    watch = LeaseWatch(scope, upload.lease)
    snapshot = _streamed(watch.operation, upload.part)
    for step in _incoming(scope, snapshot, upload).read_back(sent):
        watch.check()
        yield step


@operation_call("snapshot.parent_sums", OperationKind.SNAPSHOT, lane=NodeCallLane.STORE)
def parent_sums(operation: HeldOperation, disk: str, offset: Annotated[int, Field(ge=0, lt=2**62)]) -> str:
    """Return the next bytes of the file in base64, and none at its end. Raise Conflict if it cannot be read."""
    snapshot = being_taken(operation)
    if not snapshot.is_increment(disk):
        raise Forbidden(f"disk {disk} has no parent")
    parent = chains.chain_of(operation.db, snapshot, disk)[1]
    store = DiskSnapshotStore(operation.ctx.settings)
    with store_errors(), store.open(parent, sums_part(parent.part_of(disk))) as file:
        file.seek(offset)
        return base64.b64encode(file.read(SUMS_PIECE_BYTES)).decode()


@operation_call("snapshot.drop_parent", OperationKind.SNAPSHOT, lane=NodeCallLane.STORE)
def drop_parent(operation: HeldOperation, disk: str) -> None:
    """The parent's sums are damaged, so the node sends a full copy of this disk, as its second upload."""
    snapshot = being_taken(operation)
    if not snapshot.is_increment(disk):
        raise Forbidden(f"disk {disk} has no parent")
    verification.suspect(operation.db, chains.chain_of(operation.db, snapshot, disk)[1])
    lease = Lease(operation.leased.uuid, operation.leased.number)
    for part in (snapshot.part_of(disk), sums_part(snapshot.part_of(disk))):
        _incoming(operation.scope, snapshot, PartUpload(lease, part)).discard()


def _streamed(operation: HeldOperation, part: str) -> DiskSnapshot:
    if operation.leased.kind is not OperationKind.SNAPSHOT:
        raise Forbidden(f"an operation of kind {operation.leased.kind} writes no snapshot")
    snapshot = being_taken(operation)
    if not snapshot.links or part not in {*snapshot.contents, VARIABLES}:
        raise Conflict(f"snapshot {snapshot.name} expects no pieces of a part {part}")
    return snapshot


def _incoming(scope: NodeScope, snapshot: DiskSnapshot, upload: PartUpload) -> IncomingPart:
    name = f"{upload.lease.number}-{'second' if upload.is_second else 'first'}"
    return IncomingPart(DiskSnapshotStore(scope.ctx.settings), snapshot.uuid, upload.part, name)


def _reserved_bytes(snapshot: DiskSnapshot, part: str) -> int:
    return snapshot.contents.get(part, Content()).size_bytes


def _reserve(
    operation: HeldOperation, store: DiskSnapshotStore, snapshot: DiskSnapshot, part: str, end: int, piece_bytes: int
) -> None:
    needed = snapshot.with_part(part, Content(end))
    checks.require_plausible_sizes(needed)
    written_bytes = needed.stored_bytes - piece_bytes
    ahead_bytes = min(end // AHEAD_DIVISOR, AHEAD_BYTES_MAX)
    if ahead_bytes >= piece_bytes:
        ahead = snapshot.with_part(part, Content(end + ahead_bytes))
        with suppress(Conflict):
            checks.require_plausible_sizes(ahead)
            limits.reserve(operation.ctx, store, ahead, written_bytes)
            return
    try:
        limits.reserve(operation.ctx, store, needed, written_bytes)
    except Conflict:
        snapshot_schedules.note_need(operation.db, operation.leased.instance_uuid, needed.stored_bytes)
        raise
