"""Reserves the destinations of several moves in one transaction, for instances that require each other.

All nodes and storages are locked first, so the later members take only locks that keep the order of `admission.py`.
Their rules are checked last, when each member sees the others on their new nodes.
"""

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from fleet.ledger.capacity import admission, locked_rules, storages
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import Plan, ReserveCharge, Rollback
from fleet.model.capacity.admission import RuleBroken


def reserve(conn: Connection, plans: Sequence[Plan]) -> None:
    """Raises what `admission.grow` raises. Pass the plans sorted by instance."""
    growths = [plan.charge for plan in plans if isinstance(plan.charge, ReserveCharge)]
    nodes = [node_rows.lock(conn, node_id) for node_id in sorted({growth.node_id for growth in growths})]
    storages.lock(conn, {node["storage"] for node in nodes if node and node["storage"]})
    members = frozenset(growth.instance_uuid for growth in growths)
    for plan, growth in zip(plans, growths, strict=True):
        assert plan.guards is not None
        charge = replace(growth, arrival=growth.arrival and replace(growth.arrival, companions=members))
        admission.grow(conn, [replace(plan, charge=charge, guards=replace(plan.guards, rules=None))])
    for plan, growth in zip(plans, growths, strict=True):
        if plan.guards and plan.guards.rules:
            uuid = growth.instance_uuid
            node_id = growth.node_id
            rules = plan.guards.rules
            if broken := locked_rules.violations(conn, rules, uuid=uuid, namespace=growth.namespace, node_id=node_id):
                raise Rollback(RuleBroken(node_id, broken[0]))
