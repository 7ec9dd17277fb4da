"""The nodes that share the value of a label with a node, and the locks on them that a rule `within` that label needs.

Groups are locked without waiting, so two admissions cannot deadlock although they do not keep the order of node ids.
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


class GroupOf(NamedTuple):
    node_id: int
    label: str


class Group(NamedTuple):
    value: str
    node_ids: frozenset[int]


def read(conn: Connection, wanted: Iterable[GroupOf]) -> dict[GroupOf, Group]:
    """Return the groups. A node without the label has none."""
    nodes_by_label = defaultdict(set)
    for node_id, label in wanted:
        nodes_by_label[label].add(node_id)
    return {
        GroupOf(row.node_id, label): Group(row.value, _ids(row.nodes))
        for label, node_ids in nodes_by_label.items()
        for row in MEMBERS.run(conn, label=label, nodes=node_ids)
    }


def lock(conn: Connection, groups: Mapping[GroupOf, Group]) -> set[GroupOf]:
    """Lock the groups of locked nodes. Return those in which a node is held by others, joins or leaves."""
    others = nodes_of(groups.values()) - {node_id for node_id, _ in groups}
    if not others:
        return set()
    skipped = others - _ids(LOCK_FREE.scalar(conn, nodes=others))
    held = set(SIZED.scalars(conn, nodes=skipped)) if skipped else set()  # an unsized node has no row to lock
    now = read(conn, groups)
    return {key for key, group in groups.items() if now.get(key) != group or not held.isdisjoint(group.node_ids)}


def nodes_of(groups: Collection[Group]) -> set[int]:
    return set[int]().union(*(group.node_ids for group in groups))


def _ids(text: str | None) -> frozenset[int]:
    return frozenset(map(int, str(text).split(","))) if text else frozenset()
