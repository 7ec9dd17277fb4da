"""The GPUs of nodes (docs/adr/0039).

GPUs that a node only counts are a supply in `node_resources`. Cards and slices ("units") are rows of `node_gpus`, and
each row names its holder.

Every writer holds the node's capacity row, so reads under that lock are exact. The only exception is
`gpu_refresh.TAKE_OVER`. A moving instance holds units on both nodes.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from sqlalchemy import Connection

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql, from_row
from fleet.ledger.nodes.supplies import IS_GPUS
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Charge
from fleet.model.capacity.supply import CounterKey, Holding
from fleet.model.hardware.gpu_inventory import (
    GPUS,
    GpuDevice,
    GpuInventory,
    MigInstance,
    choose_more,
    is_gpu,
    name_of,
    profile_of,
)
from fleet.model.hardware.gpu_report import HELD_BY, IOMMU_GROUP, CardHolder, ReportedUnit, Unit, pci_address

CORRECTED = "gpus of an instance corrected"
CANNOT_BIND = "gpus of an instance cannot be bound"

UNITS = Sql("SELECT * FROM node_gpus WHERE node_id IN :nodes ORDER BY node_id, position, uuid")
POOLS = Sql(f"""
    SELECT n.id, n.gpu_kind, n.backend, r.name, r.total, r.used
    FROM nodes n LEFT JOIN node_resources r ON r.node_id = n.id AND {IS_GPUS} WHERE n.id IN :nodes
""")
_OF_INSTANCE = " WHERE bound_to = :instance_uuid AND node_id = :node_id"
BOUND = Sql("SELECT uuid FROM node_gpus" + _OF_INSTANCE + " ORDER BY uuid")
BIND = Sql("""
    UPDATE node_gpus SET bound_to = :holder, updated_at = {now}
    WHERE node_id = :node_id AND uuid = :part AND bound_to IS NULL AND missing = 0 AND (unit = 'slice' OR mig_mode = 0)
""")
UNBIND = Sql("""
    UPDATE node_gpus SET bound_to = NULL, updated_at = {now}
    WHERE node_id = :node_id AND uuid = :part AND bound_to = :holder
""")
KEEP = Sql("""
    UPDATE node_gpus SET kept_for = :namespace, updated_at = {now} WHERE node_id = :node_id AND uuid IN :uuids
""")
# A charge does not name its units, so the verification counts them by holder.
BOUND_COUNTS = Sql("""
    SELECT node_id, bound_to, COUNT(*) AS units FROM node_gpus WHERE bound_to IS NOT NULL [AND node_id = :node_id]
    GROUP BY node_id, bound_to
""")
REPORTED_TODAY = Sql("""
    SELECT id FROM events WHERE object_type = 'instance' AND object_id = :uuid AND message = :message
        AND at > {now} - 86400 * 1000000 LIMIT 1
""")


@dataclass(frozen=True, slots=True)
class BoundUnit:
    missing: bool
    pci_address: str  # empty if unknown
    holder: str = ""  # a `CardHolder`, if the host uses the card
    withheld: bool = False  # the guest gets it only because it is in the IOMMU group of a bound card


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldUnit:
    """A unit as it was last reported, with its state in the ledger."""

    reported: ReportedUnit
    position: int
    missing: bool = False
    bound_to: str | None = None
    withheld: bool = False  # only `NodeGpus.of` sets it
    kept_for: str = ""  # see `nodes/kept_devices.py`

    @property
    def uuid(self) -> str:
        return self.reported.uuid

    @property
    def address(self) -> str:
        """Empty if unknown."""
        return pci_address(self.reported.details.get("pci_bus_id", ""))

    @property
    def in_use(self) -> bool:
        """The process on a bound unit may be that of its instance."""
        return self.bound_to is None and self.reported.details.get(HELD_BY) == CardHolder.PROCESS

    @property
    def state(self) -> str:
        """One of free, bound, in_use, withheld, missing and cut (a card in MIG mode)."""
        if self.missing:
            return "missing"
        if self.bound_to is not None:
            return "bound"
        if self.reported.mig_mode and self.reported.unit is Unit.CARD:
            return "cut"
        if self.in_use:
            return "in_use"
        return "withheld" if self.withheld else "free"


@dataclass(frozen=True, slots=True)
class GpuPool:
    total: int = 0
    used: int = 0


@dataclass(frozen=True, slots=True)
class NodeGpus:
    kind: str = ""
    units: tuple[HeldUnit, ...] = ()
    pools: Mapping[str, GpuPool] = field(default_factory=dict)  # by MIG profile; "" means whole cards
    backend: str = ""

    def of(self, unit: Unit) -> tuple[HeldUnit, ...]:
        units = [held for held in self.units if held.reported.unit is unit]
        if not units:
            return ()
        inventory = self.inventory()
        closed = inventory.withheld().keys() | inventory.used_by_host()
        return tuple(replace(held, withheld=True) if held.uuid in closed else held for held in units)

    def counts(self) -> dict[str, GpuPool]:
        """Count pools and units together, by profile. A declared total takes precedence over the reported units."""
        slices = self.of(Unit.SLICE)
        counts = {}
        for profile in sorted({"", *self.pools, *(held.reported.profile for held in slices)}):
            units = [held for held in slices if held.reported.profile == profile] if profile else self.of(Unit.CARD)
            present = sum(not held.missing and (bool(profile) or not held.reported.mig_mode) for held in units)
            pool = self.pools.get(profile, GpuPool())
            bound = sum(held.bound_to is not None for held in units)
            total = pool.total or present
            closed = sum(held.state in {"withheld", "in_use"} for held in units)
            # Units beyond a declared total make up for closed ones.
            closed = max(0, closed - max(0, present - total))
            counts[profile] = GpuPool(total, pool.used + bound + closed)
        return counts

    def inventory(self) -> GpuInventory:
        cards = []
        slices = []
        for held in self.units:
            unit = held.reported
            if unit.unit is Unit.CARD:
                card = GpuDevice(
                    uuid=unit.uuid,
                    model=unit.model,
                    mig_capable=unit.mig_capable,
                    mig_mode=unit.mig_mode,
                    bound_to=held.bound_to,
                    missing=held.missing,
                    iommu_group=unit.details.get(IOMMU_GROUP, ""),
                    cell=unit.cell,
                    kept_for=held.kept_for,
                    in_use=held.in_use,
                )
                cards.append(card)
            else:
                state = (held.bound_to, held.missing, held.in_use)
                slices.append(MigInstance(unit.uuid, unit.profile, unit.kind, unit.parent_gpu_uuid, *state))
        whole = self.pools.get("", GpuPool())
        inventory = GpuInventory(
            count=whole.total,
            used=whole.used,
            kind=self.kind,
            profiles={profile: pool.total for profile, pool in self.pools.items() if profile},
            profiles_used={profile: pool.used for profile, pool in self.pools.items() if profile},
            devices=tuple(cards),
            instances=tuple(slices),
        )
        is_passed_through = self.backend == "libvirt" and inventory.serves_gpus
        return replace(inventory, passed_through=True) if is_passed_through else inventory


def of_node(source: Source, node_id: int) -> NodeGpus:
    return of_nodes(source, [node_id]).get(node_id, NodeGpus())


def of_nodes(source: Source, node_ids: Collection[int]) -> dict[int, NodeGpus]:
    if not node_ids:
        return {}
    nodes = {}
    units = defaultdict(list)
    pools = defaultdict[int, dict[str, GpuPool]](dict)
    for row in UNITS.all(source, nodes=node_ids):
        units[row["node_id"]].append(from_row(HeldUnit, row, reported=from_row(ReportedUnit, row)))
    for row in POOLS.all(source, nodes=node_ids):
        nodes[row["id"]] = row
        if row["name"] is not None:
            pools[row["id"]][profile_of(row["name"])] = from_row(GpuPool, row)
    return {
        node_id: NodeGpus(
            kind=node["gpu_kind"], units=tuple(units[node_id]), pools=pools[node_id], backend=node["backend"]
        )
        for node_id, node in nodes.items()
    }


def is_unit(key: CounterKey) -> bool:
    """Whether the counter is in `node_gpus`. All others are in `node_resources`."""
    return is_gpu(key.name) and bool(key.part)


def holdings_of(conn: Connection, charge: Charge) -> list[Holding]:
    name = name_of(charge.gpus.profile)
    holdings = [Holding(name, charge.gpus_counted)] if charge.gpus_counted else []
    if charge.gpus.count > charge.gpus_counted:
        uuids = BOUND.scalars(conn, instance_uuid=charge.instance_uuid, node_id=charge.node_id)
        holdings += [Holding(name, 1, uuid) for uuid in uuids]
    return holdings


def bound_counts(conn: Connection, node_id: int | None) -> dict[CounterKey, int]:
    """Return the number of units of each holder, whose uuid is then the `part`."""
    rows = BOUND_COUNTS.run(conn, node_id=node_id)
    return {CounterKey(row.node_id, GPUS, row.bound_to): int(row.units) for row in rows}


def expected_counters(charge: Charge) -> dict[CounterKey, int]:
    """Return what a charge adds to its node's count, and to `bound_counts`."""
    return {
        CounterKey(charge.node_id, name_of(charge.gpus.profile)): charge.gpus_counted,
        CounterKey(charge.node_id, GPUS, charge.instance_uuid): charge.gpus.count - charge.gpus_counted,
    }


def counter_name(key: CounterKey) -> str:
    return f"gpus bound to {key.part}" if key.part else f"gpus_used {profile_of(key.name)}".strip()


def set_bound_count(conn: Connection, key: CounterKey, count: int) -> bool:
    """Correct one of `bound_counts`. False: too few units are free."""
    node_id, _, holder = key
    known = of_node(conn, node_id)
    bound = [unit.uuid for unit in known.units if unit.bound_to == holder]
    payload = {"node_id": node_id, "bound": len(bound), "charged": count}
    if surplus := bound[count:]:
        for uuid in surplus:
            UNBIND.run(conn, node_id=node_id, part=uuid, holder=holder)
        events.record(conn, "instance", holder, CORRECTED, {**payload, "unbound_uuids": surplus}, "warning", by=FLEET)
        return True
    (request,) = (charge.gpus for charge in charges.of_instance(conn, holder) if charge.node_id == node_id)
    missing = count - len(bound)
    uuids = choose_more(known.inventory(), replace(request, count=missing), holder)
    if uuids and bind(conn, node_id, holder, uuids):
        keep(conn, node_id, known.inventory(), uuids, request.namespace or "")
        events.record(conn, "instance", holder, CORRECTED, {**payload, "bound_uuids": list(uuids)}, "warning", by=FLEET)
        return True
    if not REPORTED_TODAY.first(conn, uuid=holder, message=CANNOT_BIND):
        events.record(conn, "instance", holder, CANNOT_BIND, {**payload, "missing": missing}, "error", by=FLEET)
    return False


def bind(conn: Connection, node_id: int, holder: str, uuids: Sequence[str]) -> bool:
    """Give free units to a charge that exists already."""
    return all(BIND.run(conn, node_id=node_id, part=uuid, holder=holder).rowcount for uuid in uuids)


def keep(conn: Connection, node_id: int, inventory: GpuInventory, taken: Collection[str], namespace: str) -> None:
    """Keep the cards that a guest gets for its namespace. Slices are not kept, because no guest gets their card."""
    if cards := inventory.with_rest_of_groups(taken):
        KEEP.run(conn, node_id=node_id, uuids=sorted(cards), namespace=namespace)


def held_by(db: Database, instance_uuid: str, node_id: int) -> dict[str, BoundUnit]:
    """Return the units that an instance's guest gets on a node, by uuid."""
    node = of_node(db, node_id)
    withheld = node.inventory().withheld_for(instance_uuid)
    return {
        unit.uuid: BoundUnit(
            missing=unit.missing,
            pci_address=unit.reported.details.get("pci_bus_id", ""),
            holder=unit.reported.details.get(HELD_BY, ""),
            withheld=unit.uuid in withheld,
        )
        for unit in sorted(node.units, key=lambda unit: unit.uuid)
        if unit.bound_to == instance_uuid or unit.uuid in withheld
    }
