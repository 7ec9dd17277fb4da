"""Who holds which cores, huge pages and devices."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.model.capacity.resources import CELL_MEMORY, CORES, HUGE_PAGES, LOCKED_MEMORY
from fleet.model.capacity.supply import Supply, resource_of
from fleet.model.hardware.hardware import Assignment, is_device


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    instance: str
    name: str
    namespace: str
    amount: int
    incoming: bool


def is_summed(name: str) -> bool:
    """Whether it is built-in hardware that lists show. The sum of the cells' memory says nothing of what fits."""
    return resource_of(name) in {CORES, HUGE_PAGES, LOCKED_MEMORY}


def of_node(db: Database, node: NodeView) -> dict[Supply, list[Holder]]:
    """Return each part of the node's hardware that is offered, still held, or kept for a namespace."""
    parts = [supply for supply in node.supplies if (supply.is_present or supply.kept_for) and _is_hardware(supply)]
    held = charges.with_holdings(db, node.node_id) if any(part.used for part in parts) else []
    names = instances.names_by_uuid(db, [charge.instance_uuid for charge in held])
    holders = defaultdict(list)
    for charge in sorted(held, key=lambda charge: charge.charge_id):
        for holding in charge.holdings:
            holder = Holder(
                instance=charge.instance_uuid,
                name=names.get(charge.instance_uuid, charge.instance_uuid),
                namespace=charge.namespace,
                amount=holding.amount,
                incoming=charge.role == "incoming",
            )
            holders[holding.name, holding.part].append(holder)
    return {part: holders[part.name, part.part] for part in parts}


def of_instances(db: Database, views: Sequence[InstanceView]) -> dict[str, Assignment]:
    """Return, by uuid, what those that have hardware hold on their own node. Plain instances cost no read."""
    options = ("dedicated", "huge_pages_mb", "custom_resources")
    node_ids = {view.uuid: view.node_id for view in views if any(map(view.request.get, options))}
    assignments = {}
    for charge in charges.everything(db, list(node_ids)) if node_ids else ():
        assignment = Assignment.of(charge.holdings)
        if assignment and charge.node_id == node_ids[charge.instance_uuid]:
            assignments[charge.instance_uuid] = assignment
    return assignments


def _is_hardware(supply: Supply) -> bool:
    return is_summed(supply.name) or supply.name == CELL_MEMORY or is_device(supply)
