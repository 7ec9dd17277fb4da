"""Reads for migrations and evacuations. Their charges are handled in `capacity/moves.py`.

A separate `clean` operation removes the leftovers, so that the guest never waits for the node that it has left.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, from_row
from fleet.model.operation import LeasedOperation

# One row for each open move of the instance, the oldest first.
RESERVATION = Sql("""
    SELECT incoming.instance_uuid, incoming.namespace, own.node_id AS source, incoming.node_id AS destination,
        COALESCE(here.storage <> '' AND here.storage = there.storage, 0) AS shared,
        incoming.operation_uuid AS named, o.uuid AS open_move
    FROM charges incoming JOIN charges own ON own.instance_uuid = incoming.instance_uuid AND own.role = 'primary'
    LEFT JOIN scheduler_node_capacity here ON here.node_id = own.node_id
    LEFT JOIN scheduler_node_capacity there ON there.node_id = incoming.node_id
    LEFT JOIN operations o ON o.instance_uuid = incoming.instance_uuid AND o.kind IN ('migrate', 'evacuate')
        AND o.finished_at IS NULL
    WHERE incoming.instance_uuid = :instance AND incoming.role = 'incoming' ORDER BY o.created_at, o.uuid
""")
_SAME_STORAGE = """node_id IN (
    SELECT other.node_id FROM scheduler_node_capacity c JOIN scheduler_node_capacity other ON other.storage = c.storage
    WHERE c.node_id = :node_id AND c.storage <> '')"""
SEES_DISK = Sql(f"SELECT id FROM charges WHERE instance_uuid = :instance AND role = 'primary' AND {_SAME_STORAGE}")
CLEANING = Sql(f"""
    SELECT uuid FROM operations WHERE instance_uuid = :instance AND kind = 'clean' AND state IN ('pending', 'running')
        AND (node_id = :node_id OR (:copies = 1 AND {_SAME_STORAGE}))
""")
SENT_BEFORE = Sql("""
    SELECT COUNT(*) FROM operations mine JOIN operations o ON o.node_id = mine.node_id AND o.state = 'running'
    WHERE mine.uuid = :uuid AND o.kind = 'migrate' AND o.step = 'copy'
        AND (o.created_at < mine.created_at OR (o.created_at = mine.created_at AND o.uuid < mine.uuid))
""")
DURATIONS = Sql("""
    SELECT i.memory_mb, o.finished_at - o.created_at AS took_us
    FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
    WHERE o.state = 'done' AND o.next_attempt_at > {now} - 30 * 86400000000 AND o.kind = 'migrate'
        [AND o.node_id IN :nodes]
    ORDER BY o.next_attempt_at DESC LIMIT 100
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Reservation:
    """The second charge of an instance that is moving."""

    instance_uuid: str
    namespace: str
    source: int
    destination: int
    shared: bool  # both nodes use the same storage
    holder: str | None  # the uuid of the migration or evacuation; None: it has none that is open


def sent_before(db: Database, leased: LeasedOperation) -> int:
    """Count the older migrations that are copying a guest from the same node."""
    return int(SENT_BEFORE.scalar(db, uuid=leased.uuid))


def durations(db: Database, node_ids: Collection[int] | None = None) -> list[tuple[int, float]]:
    """Return the guest's memory and the seconds of the latest successful migrations, optionally to the given nodes."""
    return [(row["memory_mb"], row["took_us"] / 1e6) for row in DURATIONS.all(db, nodes=node_ids)]


def reservation(db: Database, instance_uuid: str) -> Reservation | None:
    """None: the instance is not moving."""
    rows = RESERVATION.all(db, instance=instance_uuid)
    if not rows:
        return None
    open_moves = [row["open_move"] for row in rows if row["open_move"]]
    return from_row(Reservation, rows[0], holder=_holder(rows[0]["named"], open_moves))


def _holder(named: str | None, open_moves: Sequence[str]) -> str | None:
    """Return the move that holds a reservation.

    compat(0.1.0): it names no operation in the charge, and replaces a move when it fences the source. The holder is
    then the newest open move: an instance has one reservation at a time, so an older move has settled and only
    finishes its resize.
    """
    if named in open_moves:
        return named
    return open_moves[-1] if open_moves else None


def sees_disk(db: Database, instance_uuid: str, node_id: int) -> bool:
    """Whether a node uses the shared storage that holds the instance's disk."""
    return bool(SEES_DISK.all(db, instance=instance_uuid, node_id=node_id))


def is_cleaning(db: Database, instance_uuid: str, node_id: int, *, copies: bool) -> bool:
    """Whether the node still has leftovers of the instance. If the move `copies` the disk, its whole storage counts."""
    return bool(CLEANING.all(db, instance=instance_uuid, node_id=node_id, copies=copies))
