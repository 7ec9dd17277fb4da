"""The release that a node has named in its latest call, and the nodes whose calls the API refuses (docs/adr/0079)."""

from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.nodes import fencing_order, node_rows, samples
from fleet.model.nodes.node import NodeState
from fleet.release import RELEASE

CALLING_SECONDS: Final = 90  # a refused worker repeats its call within 15 s, and sf-resources within 60 s

# These take the aliases `n` for the node and `c` for its capacity row.
IS_REFUSED: Final = f"COALESCE(n.refused_at, 0) > {{now}} - {CALLING_SECONDS} * 1000000"
HAS_REPLACED_GUESTS: Final = """EXISTS (SELECT 1 FROM tasks t JOIN task_moves tm ON tm.task_id = t.id
    WHERE t.kind = 'evacuate' AND t.node = n.name AND t.created_at > c.sample_at
        AND tm.operation_id IS NOT NULL AND tm.state IN ('moving', 'done'))"""

STORED = Sql("SELECT daemon_release FROM nodes WHERE id = :node_id")
ACCEPT = Sql(f"""
    UPDATE nodes AS n SET daemon_release = :release, refused_at = NULL
    WHERE id = :node_id AND (:is_start OR NOT {IS_REFUSED})
""")
# A call voids an announced stop, as a sample would.
REFUSE = Sql("""
    UPDATE nodes SET daemon_release = :release, refused_at = {now}, stopped_at = NULL, shutdown_at = NULL
    WHERE id = :node_id
""")
REFUSED = Sql(f"""
    SELECT n.name, n.daemon_release, n.refused_at, {HAS_REPLACED_GUESTS} AS has_replaced_guests
    FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.refused_at > {{now}} - {CALLING_SECONDS} * 1000000 AND n.state <> 'deleted' [AND n.name = :name]
    ORDER BY n.name
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class RefusedNode:
    name: str
    daemon_release: str
    refused_at_us: int
    has_replaced_guests: bool  # an evacuation has restarted some elsewhere since its last sample


def of_node(source: Source, node_id: int) -> str | None:
    """None: no daemon of the node has called the API."""
    release: str | None = STORED.scalar(source, node_id=node_id)
    return release


def refused(db: Database, name: str | None = None) -> list[RefusedNode]:
    """Return the nodes that still call with another release."""
    return REFUSED.load(RefusedNode, db, name=name)


def last_sign_of_life_us(db: Database, name: str) -> int | None:
    """Return the time of a recent refused call, unless the node's guests have restarted elsewhere anyway."""
    return next((node.refused_at_us for node in refused(db, name) if not node.has_replaced_guests), None)


def accept(db: Database, node_id: int, *, is_start: bool) -> bool:
    """Store this release. False: another daemon of the node is still refused, and no restart has replaced it."""
    return bool(db.unit(lambda conn: ACCEPT.run(conn, node_id=node_id, release=RELEASE, is_start=is_start).rowcount))


def record_refusal(db: Database, node_id: int, name: str, release: str) -> None:
    """The node becomes missing at once, because placement would trust its last sample for minutes."""

    def record(conn: Connection) -> None:
        row = node_rows.lock(conn, node_id)
        REFUSE.run(conn, node_id=node_id, release=release)
        fencing_order.record_sign_of_life(conn, name)
        if row is not None and row["state"] in {NodeState.ACTIVE, NodeState.ERROR}:
            samples.write_missing(conn, node_id, row, {"reason": f"it runs release {release}"})

    db.unit(record)
