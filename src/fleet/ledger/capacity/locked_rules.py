"""Checks placement rules again during admission, against committed charges.

Charges and labels change only under their node's capacity row, so a plain read under that lock is exact. A rule
`within` a label needs the rows of a whole group. They are locked without waiting, so two admissions cannot deadlock.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator

import numpy as np
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger.db.driver_errors import LOCK_WAIT_TIMEOUT, error_number
from fleet.ledger.db.statements import NO_WAIT, Sql
from fleet.ledger.nodes.neighbours import TERMINATING
from fleet.ledger.plan import Growth, Rollback
from fleet.model.admission import Busy, RuleBroken
from fleet.model.cluster_config import ClusterConfig
from fleet.placement.columns import LEDGER, SAMPLE
from fleet.placement.fleet_columns import FleetColumns, NodeAttributes, NodeIndex, SampleColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.rules import Constraints, RuleScope

DECLARED = Sql("SELECT region, arch FROM nodes WHERE id = :node_id")
LABELS = Sql("SELECT label, value FROM node_labels WHERE node_id = :node_id AND label IN :keys")
# One row for each group: reading a row for each of thousands of nodes would take longer than all the rest.
MEMBERS = Sql(
    """SELECT own.label, own.value, GROUP_CONCAT(m.node_id) AS nodes FROM node_labels own
        JOIN node_labels m ON m.label = own.label AND m.value = own.value
        JOIN nodes n ON n.id = m.node_id AND n.state <> 'deleted'
    WHERE own.node_id = :node_id AND own.label IN :keys GROUP BY own.label, own.value""",
    "group_concat_max_len = 16777216",
)
# Leaves `updated_at` alone, so that snapshots do not read these rows again.
LOCK = Sql("UPDATE scheduler_node_capacity SET generation = generation + 1 WHERE node_id IN :nodes", NO_WAIT)
NEIGHBOURS = Sql(f"""
    SELECT c.instance_uuid, c.node_id, t.tag, t.value
    FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
        JOIN instance_tags t ON t.instance_uuid = c.instance_uuid
    WHERE c.namespace = :namespace AND c.node_id IN :nodes AND t.tag IN :keys
        AND c.instance_uuid <> :uuid AND NOT {TERMINATING}
""")


def check(conn: Connection, rules: Constraints, growth: Growth) -> None:
    """Roll back with `RuleBroken`, or with `Busy` if a node of the group is locked, joins or leaves."""
    broken = violations(conn, rules, uuid=growth.instance_uuid, namespace=growth.namespace, node_id=growth.node_id)
    if broken:
        raise Rollback(RuleBroken(growth.node_id, broken[0]))


def violations(conn: Connection, rules: Constraints, *, uuid: str, namespace: str, node_id: int) -> list[str]:
    """Lock the groups of a locked node, and return the instance's constraints that do not hold on that node."""
    grouped = lock_groups(conn, rules.group_keys, node_id)
    others = grouped.keys() - {node_id}
    labels = LABELS.all(conn, keys=rules.label_keys, node_id=node_id) if rules.label_keys else []
    declared = DECLARED.one(conn, node_id=node_id) if rules.region or rules.arch else {}
    attributes = {other: NodeAttributes(labels=grouped[other]) for other in others}
    attributes[node_id] = NodeAttributes(labels={row["label"]: row["value"] for row in labels}, **declared)
    ids = sorted(attributes)
    nodes = NodeIndex([str(member) for member in ids], ids, [attributes[member] for member in ids])
    index = InstanceIndex(list(_neighbours(conn, rules.tag_keys, ids, uuid, namespace)) if rules.tag_keys else [])
    # Rules read no figures, so these are all zero.
    sample = SampleColumns(np.zeros((len(SAMPLE), len(ids)), dtype=np.int64), ClusterConfig())
    columns = FleetColumns(nodes, np.zeros((len(LEDGER), len(ids)), dtype=np.int64), sample, 0, index)
    return list(rules.violations(RuleScope(columns, namespace, uuid), nodes.by_id[node_id]))


def lock_groups(conn: Connection, keys: Collection[str], node_id: int) -> dict[int, dict[str, str]]:
    """Lock and return the `members` of a locked node's groups. Roll back with `Busy` if one is locked or changes."""
    found = members(conn, keys, node_id)
    if others := sorted(found.keys() - {node_id}):
        try:
            LOCK.run(conn, nodes=others)
        except DBAPIError as error:
            if error_number(error) == LOCK_WAIT_TIMEOUT:
                raise Rollback(Busy(node_id)) from error
            raise
        if members(conn, keys, node_id) != found:
            raise Rollback(Busy(node_id))
    return found


def members(conn: Connection, keys: Collection[str], node_id: int) -> dict[int, dict[str, str]]:
    """Return the nodes that share one of these labels with the node, and the labels that they share."""
    found: dict[int, dict[str, str]] = defaultdict(dict)
    for row in MEMBERS.run(conn, keys=keys, node_id=node_id) if keys else ():
        for member in str(row.nodes).split(","):
            found[int(member)][row.label] = row.value
    return found


def _neighbours(
    conn: Connection, keys: Collection[str], ids: list[int], own_uuid: str, namespace: str
) -> Iterator[InstanceRecord]:
    tags = defaultdict[str, dict[str, str]](dict)
    nodes = defaultdict(set)
    for row in NEIGHBOURS.run(conn, nodes=ids, keys=keys, namespace=namespace, uuid=own_uuid):
        tags[row.instance_uuid][row.tag] = row.value
        nodes[row.instance_uuid].add(str(row.node_id))
    for uuid, names in nodes.items():
        node, *other = sorted(names)  # a moving instance counts on both of its nodes alike
        yield InstanceRecord(uuid, namespace, node=node, incoming_node=other[0] if other else None, tags=tags[uuid])
