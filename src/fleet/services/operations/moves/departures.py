"""The calls with which a migration's source releases a held guest without its worker (`agent/moves/departures.py`)."""

# ruff: noqa: PLC0415  # sf-resources only sends these calls, and starts sooner without the ledger

from typing import TYPE_CHECKING

from fleet.model.lifecycle import OperationKind
from fleet.services.base.calls import Id, NodeCallLane, NodeScope, node_call

if TYPE_CHECKING:
    from fleet.ledger.records.queue.migration import Reservation


@node_call("departures.open_copy")
def open_copy(scope: NodeScope, uuid: Id) -> str | None:
    """Return the migration in which the caller sends this guest, unless its worker has reported the end."""
    reservation = _sending(scope, uuid)
    return None if reservation is None else reservation.holder


@node_call("departures.report", NodeCallLane.SLOW)
def report(scope: NodeScope, uuid: Id, operation_id: Id) -> None:
    """The caller has found the domain gone, after `open_copy` had named this migration."""
    reservation = _sending(scope, uuid)
    if reservation is not None and reservation.holder == operation_id:
        scope.ctx.ask(reservation.destination, {"release_hold": uuid})


def _sending(scope: NodeScope, uuid: str) -> "Reservation | None":
    from fleet.ledger.records import operations
    from fleet.ledger.records.queue import migration

    reservation = migration.reservation(scope.db, uuid)
    if reservation is None or reservation.holder is None or reservation.source != scope.node_id:
        return None
    move = operations.get(scope.db, reservation.holder)
    if move is None or move.kind is not OperationKind.MIGRATE or move.node_id != reservation.source:
        return None
    return reservation
