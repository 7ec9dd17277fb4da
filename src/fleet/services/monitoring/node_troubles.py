"""The nodes that are out of order or under pressure. Finding them reads all nodes, so the reconciler stores them."""

from dataclasses import asdict, dataclass
from typing import Final

from fleet.ledger.checks import troubles
from fleet.ledger.checks.troubles import BrokenNode
from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.nodes import loads
from fleet.ledger.nodes.loads import PressedNode
from fleet.ledger.records import leases, summaries
from fleet.ledger.records.summaries import Subject
from fleet.services.monitoring import overview

SHOWN_MAX: Final = 3  # of each subject


@dataclass(frozen=True, slots=True)
class NodeTroubles:
    broken: Excerpt[BrokenNode]
    pressed: Excerpt[PressedNode]


def find(db: Database) -> NodeTroubles:
    return NodeTroubles(troubles.broken_nodes(db, SHOWN_MAX), loads.pressed(db, SHOWN_MAX))


def store(db: Database, lease: leases.LeaderLease) -> None:
    """Only for a large fleet. Call it after `overview.store_sums`, which counts the nodes."""
    sums = summaries.get(db, Subject.NODES)
    if sums is not None and sums.body["nodes"] > overview.SMALL_FLEET_NODES:
        leases.fenced(db, lease, summaries.store, Subject.NODE_TROUBLES, asdict(find(db)))


def stored(db: Database) -> NodeTroubles | None:
    """None: the fleet is small, or no reconciler has stored them recently."""
    summary = overview.recent(db, Subject.NODE_TROUBLES)
    if summary is None:
        return None
    broken = summary.body["broken"]
    pressed = summary.body["pressed"]
    return NodeTroubles(
        Excerpt([BrokenNode(**node) for node in broken["items"]], broken["total"]),
        Excerpt([PressedNode(name, tuple(causes)) for name, causes in pressed["items"]], pressed["total"]),
    )
