"""A topology is the nodes that share the value of a label. A rule `within` that label needs locks on all of them.

Topologies are locked without waiting, so two admissions cannot deadlock although they ignore the order of node ids.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.statements import Sql

# Ids come as one text: reading a row for each of thousands of nodes would take longer than all the rest.
_LONG_TEXT = "group_concat_max_len = 16777216"
MEMBERS = Sql(
    """SELECT own.node_id, own.value, GROUP_CONCAT(m.node_id) AS nodes FROM node_labels own
        JOIN node_labels m ON m.label = own.label AND m.value = own.value
        JOIN nodes n ON n.id = m.node_id AND n.state <> 'deleted'
    WHERE own.node_id IN :nodes AND own.label = :label GROUP BY own.node_id, own.value""",
    _LONG_TEXT,
)
# Every writer locks the primary key first. A lock on another index would make the holder of a skipped row wait for us.
LOCK_FREE = Sql(
    """SELECT GROUP_CONCAT(node_id) FROM scheduler_node_capacity {by_primary_key}
    WHERE node_id IN :nodes {for_update} {skip_locked}""",
    _LONG_TEXT,
)
SIZED = Sql("SELECT node_id FROM scheduler_node_capacity WHERE node_id IN :nodes")


class TopologyOf(NamedTuple):
    node_id: int
    label: str


class Topology(NamedTuple):
    value: str
    node_ids: frozenset[int]


def read(conn: Connection, wanted: Iterable[TopologyOf]) -> dict[TopologyOf, Topology]:
    """Return the topologies. A node without the label has none."""
    nodes_by_label = defaultdict(set)
    for node_id, label in wanted:
        nodes_by_label[label].add(node_id)
    return {
        TopologyOf(row.node_id, label): Topology(row.value, _ids(row.nodes))
        for label, node_ids in nodes_by_label.items()
        for row in MEMBERS.run(conn, label=label, nodes=node_ids)
    }


def lock(conn: Connection, topologies: Mapping[TopologyOf, Topology]) -> set[TopologyOf]:
    """Lock the topologies of locked nodes. Return those in which a node is held by others, joins or leaves."""
    others = nodes_of(topologies.values()) - {node_id for node_id, _ in topologies}
    if not others:
        return set()
    skipped = others - _ids(LOCK_FREE.scalar(conn, nodes=others))
    held = set(SIZED.scalars(conn, nodes=skipped)) if skipped else set()  # an unsized node has no row to lock
    now = read(conn, topologies)
    return {
        key
        for key, topology in topologies.items()
        if now.get(key) != topology or not held.isdisjoint(topology.node_ids)
    }


def nodes_of(topologies: Collection[Topology]) -> set[int]:
    return set[int]().union(*(topology.node_ids for topology in topologies))


def _ids(text: str | None) -> frozenset[int]:
    return frozenset(map(int, str(text).split(","))) if text else frozenset()
