"""The sums and the first nodes of `GET /admin/overview`."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, node_sums
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.nodes.node_sums import NodeSums
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject, Summary

NODES_SHOWN: Final = 6
RENEW_SECONDS: Final = 5.0
AGE_SECONDS_MAX: Final = 20.0  # beyond this, no reconciler stores the sums, and each request computes them
SMALL_FLEET_NODES: Final = 200  # their sums cost less than the six nodes, so they need not lag


@dataclass(frozen=True, slots=True)
class Overview:
    sums: NodeSums
    resources: Mapping[str, Mapping[str, int]]
    age_seconds: float  # of the sums and of the choice of nodes
    nodes: list[NodeView]


def read(db: Database) -> Overview:
    stored = recent(db, Subject.NODES)
    if stored is not None and stored.body["nodes"] > SMALL_FLEET_NODES:
        sums = NodeSums(**stored.body)
        stored_resources = recent(db, Subject.CUSTOM_RESOURCES)
        age_seconds = stored.age_seconds
    else:
        sums = node_sums.read(db, NODES_SHOWN)
        stored_resources = None
        age_seconds = 0.0
    return Overview(
        sums=sums,
        resources=stored_resources.body if stored_resources else node_sums.resources(db),
        age_seconds=age_seconds,
        nodes=node_registry.named(db, sums.troubled_first),
    )


def recent(db: Database, subject: Subject) -> Summary | None:
    stored = summaries.get(db, subject)
    return stored if stored is not None and stored.age_seconds <= AGE_SECONDS_MAX else None


def store_sums(db: Database, lease: leases.LeaderLease) -> None:
    leases.under_lease(db, lease, summaries.store, Subject.NODES, asdict(node_sums.read(db, NODES_SHOWN)))
    leases.under_lease(db, lease, summaries.store, Subject.CUSTOM_RESOURCES, node_sums.resources(db))
