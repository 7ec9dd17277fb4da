"""A device may have its last guest's data, so it is kept for that guest's namespace until the admin releases it.

The mark is set when a charge takes the device. So no way of giving the device back can forget the mark.
"""

from collections.abc import Collection, Iterable, Sequence

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_rows, supplies
from fleet.ledger.records import events
from fleet.model.capacity.supply import UNKNOWN_NAMESPACE, Holding, Supply
from fleet.model.errors import Conflict, NotFound
from fleet.model.hardware.hardware import DeviceGroup, is_device

KEEP = Sql("""
    UPDATE node_resources SET kept_for = :namespace, updated_at = {now}
    WHERE node_id = :node_id AND name = :name AND part = :part
""")
KEEP_ALL = Sql("UPDATE node_resources SET kept_for = :namespace, updated_at = {now} WHERE part LIKE '%@%'")


def keep(conn: Connection, node_id: int, taken: Iterable[Holding], namespace: str) -> None:
    for holding in filter(is_device, taken):
        KEEP.run(conn, node_id=node_id, name=holding.name, part=holding.part, namespace=namespace)


def forget_namespaces(db: Database) -> None:
    """After a restore, any namespace may have used any device since the backup."""
    db.unit(lambda conn: KEEP_ALL.run(conn, namespace=UNKNOWN_NAMESPACE))


def with_marks(offered: Sequence[Supply], known: Sequence[Supply]) -> list[Supply]:
    """Give each offered device its mark. One that has another name or address inherits the mark of its former row."""
    marked = {(supply.name, supply.part): supply for supply in known if supply.kept_for}
    if not marked:
        return list(offered)
    declared = {(supply.name, supply.part): supply.kept_for for supply in known if supply.declared_by}
    offered_addresses = {address for one in filter(is_device, offered) for address in DeviceGroup.of(one).addresses}
    vanished = [supply for supply in marked.values() if not DeviceGroup.of(supply).addresses <= offered_addresses]

    def mark_of(supply: Supply) -> str:
        if (supply.name, supply.part) in declared:
            return declared[supply.name, supply.part]
        addresses = DeviceGroup.of(supply).addresses
        former = [other for other in marked.values() if DeviceGroup.of(other).addresses & addresses]
        former = former or [other for other in vanished if _kinds(other) & _kinds(supply)]
        namespaces = {other.kept_for for other in former}
        return UNKNOWN_NAMESPACE if len(namespaces) > 1 else next(iter(namespaces), "")

    return [supply._replace(kept_for=mark_of(supply)) if is_device(supply) else supply for supply in offered]


def _kinds(supply: Supply) -> set[str]:
    return {device.kind for device in DeviceGroup.of(supply).devices}


def release(db: Database, node_id: int, node: str, addresses: Collection[str], *, by: str) -> None:
    """Open the IOMMU groups with these addresses to all namespaces. This is safe to repeat."""

    def work(conn: Connection) -> None:
        node_rows.lock(conn, node_id)
        devices = filter(is_device, supplies.of_nodes(conn, [node_id]).get(node_id, ()))
        named = [supply for supply in devices if not DeviceGroup.of(supply).addresses.isdisjoint(addresses)]
        found = {address for supply in named for address in DeviceGroup.of(supply).addresses}
        if unknown := sorted(set(addresses) - found):
            raise NotFound(f"node {node} offers no device at {', '.join(unknown)}; `fleet node show {node}` lists them")
        if used := sorted(min(DeviceGroup.of(supply).addresses) for supply in named if supply.used):
            problem = f"an instance still has {', '.join(used)}; delete the instance or take the device from it first"
            raise Conflict(problem, state="in_use")
        for supply in (supply for supply in named if supply.kept_for):
            KEEP.run(conn, node_id=node_id, name=supply.name, part=supply.part, namespace="")
            payload = {"addresses": sorted(DeviceGroup.of(supply).addresses), "kept_for": supply.kept_for}
            events.record(conn, "node", node, "device released", payload, by=by)
        supplies.RAISE_GENERATION.run(conn, node_id=node_id)
        supplies.TOUCH_NODE.run(conn, node_id=node_id)

    db.unit(work)
