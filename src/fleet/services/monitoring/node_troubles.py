"""The nodes that are out of order or under pressure. Finding them reads all nodes, so the reconciler stores them."""

from dataclasses import asdict, dataclass, field

from fleet.ledger.checks import troubles
from fleet.ledger.checks.troubles import BrokenNetwork, BrokenNode, UndeletablePool
from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.nodes import loads, surveys
from fleet.ledger.nodes.loads import PressedNode
from fleet.ledger.nodes.surveys import NodeInQuestion
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.conditions.condition import CASES_MAX
from fleet.services.monitoring import overview


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeTroubles:
    broken: Excerpt[BrokenNode] = field(default_factory=Excerpt)
    pressed: Excerpt[PressedNode] = field(default_factory=Excerpt)
    networks: Excerpt[BrokenNetwork] = field(default_factory=Excerpt)
    in_question: Excerpt[NodeInQuestion] = field(default_factory=Excerpt)
    undeletable: Excerpt[UndeletablePool] = field(default_factory=Excerpt)


def find(db: Database) -> NodeTroubles:
    return NodeTroubles(
        broken=troubles.broken_nodes(db, CASES_MAX),
        pressed=loads.pressed(db, CASES_MAX),
        networks=troubles.broken_networks(db, CASES_MAX),
        in_question=surveys.in_question(db, CASES_MAX),
        undeletable=troubles.undeletable_pools(db, CASES_MAX),
    )


def store(db: Database, lease: leases.LeaderLease) -> None:
    """Only for a large fleet. Call it after `overview.store_sums`, which counts the nodes."""
    sums = summaries.get(db, Subject.NODES)
    if sums is not None and sums.body["nodes"] > overview.SMALL_FLEET_NODES:
        leases.under_lease(db, lease, summaries.store, Subject.NODE_TROUBLES, asdict(find(db)))


def stored(db: Database) -> NodeTroubles | None:
    """None: the fleet is small, or no reconciler has stored them recently."""
    summary = overview.recent(db, Subject.NODE_TROUBLES)
    if summary is None:
        return None
    broken = summary.body["broken"]
    pressed = summary.body["pressed"]
    networks = summary.body["networks"]
    in_question = summary.body["in_question"]
    undeletable = summary.body["undeletable"]
    broken_networks = [BrokenNetwork(name, problem, tuple(offline)) for name, problem, offline in networks["items"]]
    return NodeTroubles(
        broken=Excerpt([BrokenNode(**node) for node in broken["items"]], broken["total"]),
        pressed=Excerpt([PressedNode(name, tuple(causes)) for name, causes in pressed["items"]], pressed["total"]),
        networks=Excerpt(broken_networks, networks["total"]),
        in_question=Excerpt([NodeInQuestion(*node) for node in in_question["items"]], in_question["total"]),
        undeletable=Excerpt([UndeletablePool(*pool) for pool in undeletable["items"]], undeletable["total"]),
    )
