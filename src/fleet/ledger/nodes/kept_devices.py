"""A PCI device or a GPU may have its last guest's data, so it is kept for that guest's namespace until its release.

The mark is set when a charge takes the device. So no way of giving the device back can forget the mark.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence

from sqlalchemy import Connection

from fleet.ledger.capacity import gpus
from fleet.ledger.capacity.gpus import HeldUnit
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.nodes import node_rows, supplies
from fleet.ledger.records import events
from fleet.model.access.actor import Actor
from fleet.model.capacity.supply import UNKNOWN_NAMESPACE, Holding, Supply
from fleet.model.errors import Conflict, NotFound
from fleet.model.hardware.gpu_report import Unit
from fleet.model.hardware.hardware import DeviceGroup, is_device

KEEP = Sql("""
    UPDATE node_resources SET kept_for = :namespace, updated_at = {now}
    WHERE node_id = :node_id AND name = :name AND part = :part
""")
KEEP_ALL = Sql("UPDATE node_resources SET kept_for = :namespace, updated_at = {now} WHERE part LIKE '%@%'")
KEEP_ALL_CARDS = Sql("UPDATE node_gpus SET kept_for = :namespace, updated_at = {now} WHERE unit = 'card'")
DEVICES = Sql("""
    SELECT name, part, kept_for, serials_digest FROM node_resources
    WHERE node_id = :node_id AND part LIKE '%@%' AND declared_by <> ''
""")
MARKS_OF_DISKS = Sql("SELECT DISTINCT kept_for FROM node_resources WHERE serials_digest = :digest AND kept_for <> ''")
SET_DISKS = Sql("""
    UPDATE node_resources SET serials_digest = :digest, kept_for = :namespace, updated_at = {now}
    WHERE node_id = :node_id AND name = :name AND part = :part
""")
NODES_KEEPING = Sql("""
    SELECT name FROM nodes WHERE state <> 'deleted' AND id IN (
        SELECT node_id FROM node_resources WHERE kept_for = :namespace AND total > 0
        UNION SELECT node_id FROM node_gpus WHERE kept_for = :namespace AND missing = 0
    ) ORDER BY name
""")
ANY_CARD = Sql("SELECT uuid FROM node_gpus WHERE unit = 'card' AND missing = 0 LIMIT 1")


def keep(conn: Connection, node_id: int, taken: Iterable[Holding], namespace: str) -> None:
    for holding in filter(is_device, taken):
        KEEP.run(conn, node_id=node_id, name=holding.name, part=holding.part, namespace=namespace)


def forget_namespaces(db: Database) -> None:
    """After a restore, any namespace may have used any device since the backup."""

    def work(conn: Connection) -> None:
        KEEP_ALL.run(conn, namespace=UNKNOWN_NAMESPACE)
        KEEP_ALL_CARDS.run(conn, namespace=UNKNOWN_NAMESPACE)

    db.unit(work)


def nodes_keeping(source: Source, namespace: str) -> list[str]:
    return NODES_KEEPING.scalars(source, namespace=namespace)


def any_node_has_cards(source: Source) -> bool:
    return ANY_CARD.first(source) is not None


def with_marks(conn: Connection, node_id: int, offered: Sequence[Supply], known: Sequence[Supply]) -> list[Supply]:
    """Give each offered device its mark. One that has another name or address inherits the mark of its former row."""
    declared = {(supply.name, supply.part): supply.kept_for for supply in known if supply.declared_by}
    has_new = any(is_device(supply) and (supply.name, supply.part) not in declared for supply in offered)
    cards = gpus.of_node(conn, node_id).units if has_new else ()
    marked = [supply for supply in known if supply.kept_for]
    offered_addresses = {address for one in filter(is_device, offered) for address in DeviceGroup.of(one).addresses}
    vanished = [supply for supply in marked if not DeviceGroup.of(supply).addresses <= offered_addresses]

    def mark_of(supply: Supply) -> str:
        if (supply.name, supply.part) in declared:
            return declared[supply.name, supply.part]
        namespaces = _marks_at(DeviceGroup.of(supply).addresses, marked, cards)
        return _sole(namespaces or {other.kept_for for other in vanished if _kinds(other) & _kinds(supply)})

    return [supply._replace(kept_for=mark_of(supply)) if is_device(supply) else supply for supply in offered]


def follow_serials(conn: Connection, node_id: int, serials: Mapping[str, str]) -> None:
    """Keep a disk that has changed its slot or its node. `serials` has those of the offered disks, by address."""
    changes = []
    for row in DEVICES.all(conn, node_id=node_id):
        addresses = DeviceGroup.of(Supply(row["name"], 0, part=row["part"])).addresses
        shown = [serials[address] for address in sorted(addresses) if address in serials]
        digest = hashlib.sha256("\n".join(shown).encode()).hexdigest()
        if not shown or digest == row["serials_digest"]:
            continue
        if row["serials_digest"]:  # the former row of this disk may have got another disk's serial number already
            namespace = UNKNOWN_NAMESPACE
        else:
            namespace = _sole({row["kept_for"], *MARKS_OF_DISKS.scalars(conn, digest=digest)} - {""})
        changes.append({"name": row["name"], "part": row["part"], "digest": digest, "namespace": namespace})
    for change in changes:
        SET_DISKS.run(conn, change, node_id=node_id)
    if changes:
        supplies.RAISE_GENERATION.run(conn, node_id=node_id)


def mark_new_cards(conn: Connection, node_id: int, uuids: Collection[str]) -> None:
    """A card inherits the mark of its address: it may have been listed under another uuid, or as a PCI device."""
    units = gpus.of_node(conn, node_id).units
    devices = supplies.of_nodes(conn, [node_id]).get(node_id, ())
    for card in units:
        if card.uuid in uuids and card.address and not card.kept_for:
            namespace = _sole(_marks_at({card.address}, devices, units))
            if namespace:
                gpus.KEEP.run(conn, node_id=node_id, uuids=[card.uuid], namespace=namespace)


def _marks_at(addresses: set[str], devices: Iterable[Supply], cards: Iterable[HeldUnit]) -> set[str]:
    of_devices = {one.kept_for for one in devices if one.kept_for and DeviceGroup.of(one).addresses & addresses}
    return of_devices | {card.kept_for for card in cards if card.kept_for and card.address in addresses}


def _sole(namespaces: set[str]) -> str:
    return UNKNOWN_NAMESPACE if len(namespaces) > 1 else next(iter(namespaces), "")


def _kinds(supply: Supply) -> set[str]:
    return {device.kind for device in DeviceGroup.of(supply).devices}


def release(db: Database, node_id: int, node: str, names: Collection[str], *, by: Actor) -> None:
    """Open the IOMMU groups with these PCI addresses or GPU uuids to all namespaces. This is safe to repeat."""
    wanted = {name.lower() for name in names}

    def work(conn: Connection) -> None:
        node_rows.lock(conn, node_id)
        offered = filter(is_device, supplies.of_nodes(conn, [node_id]).get(node_id, ()))
        devices = [supply for supply in offered if DeviceGroup.of(supply).addresses & wanted]
        cards = _cards_named(conn, node_id, wanted)
        found = {address for supply in devices for address in DeviceGroup.of(supply).addresses}
        found |= {name for card in cards for name in _names_of(card)}
        if unknown := sorted(name for name in names if name.lower() not in found):
            raise NotFound(f"node {node} has no device {', '.join(unknown)}; `fleet node show {node}` lists them")
        used = [min(DeviceGroup.of(supply).addresses) for supply in devices if supply.used]
        used += [card.uuid for card in cards if card.bound_to]
        if used:
            remedy = "delete the instance or take the device from it first"
            raise Conflict(f"an instance still has {', '.join(sorted(used))}; {remedy}", state="in_use")
        for supply in (supply for supply in devices if supply.kept_for):
            KEEP.run(conn, node_id=node_id, name=supply.name, part=supply.part, namespace="")
            payload = {"addresses": sorted(DeviceGroup.of(supply).addresses), "kept_for": supply.kept_for}
            events.record(conn, "node", node, "device released", payload, by=by)
        for card in (card for card in cards if card.kept_for):
            gpus.KEEP.run(conn, node_id=node_id, uuids=[card.uuid], namespace="")
            events.record(conn, "node", node, "device released", {"gpu": card.uuid, "kept_for": card.kept_for}, by=by)
        supplies.RAISE_GENERATION.run(conn, node_id=node_id)
        supplies.TOUCH_NODE.run(conn, node_id=node_id)

    db.unit(work)


def _cards_named(conn: Connection, node_id: int, names: set[str]) -> list[HeldUnit]:
    known = gpus.of_node(conn, node_id)
    named = {card.uuid for card in known.of(Unit.CARD) if _names_of(card) & names}
    uuids = known.inventory().with_rest_of_groups(named)
    return [card for card in known.units if card.uuid in uuids]


def _names_of(card: HeldUnit) -> set[str]:
    return {card.uuid.lower(), card.address} - {""}
