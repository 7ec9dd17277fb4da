"""GPU allocation. Cards and slices ("units") are bound by uuid; GPUs that a node only counts are taken from pools.

Every writer of `node_gpus` and `node_gpu_pools` holds the node's capacity row, so reads under that lock are exact. The
only exception is `gpu_refresh.TAKE_OVER`. A moving instance holds units on both nodes.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql, from_row
from fleet.model.admission import Charge
from fleet.model.gpu_inventory import NO_GPUS, GpuDevice, GpuInventory, GpuRequest, MigInstance, choose, with_bound
from fleet.model.gpu_report import HELD_BY, ReportedUnit, Unit

UNITS = Sql("SELECT * FROM node_gpus WHERE node_id IN :nodes ORDER BY node_id, position, uuid")
POOLS = Sql("""
    SELECT n.id, n.gpu_kind, p.profile, p.total, p.used
    FROM nodes n LEFT JOIN node_gpu_pools p ON p.node_id = n.id WHERE n.id IN :nodes
""")
_OF_INSTANCE = " WHERE bound_to = :instance_uuid AND node_id = :node_id"
BOUND = Sql("SELECT uuid, missing, details FROM node_gpus" + _OF_INSTANCE + " ORDER BY uuid")
BIND = Sql("""
    UPDATE node_gpus SET bound_to = :instance_uuid, updated_at = {now}
    WHERE node_id = :node_id AND uuid IN :uuids
        AND bound_to IS NULL AND missing = 0 AND (unit = 'slice' OR mig_mode = 0)
""")
UNBIND = Sql("UPDATE node_gpus SET bound_to = NULL, updated_at = {now}" + _OF_INSTANCE + " [AND uuid IN :uuids]")
TAKE_COUNTED = Sql("""
    UPDATE node_gpu_pools SET used = used + :count, updated_at = {now}
    WHERE node_id = :node_id AND profile = :profile AND used + :count <= total
""")
RETURN_COUNTED = Sql("""
    UPDATE node_gpu_pools SET used = {greatest}(0, used - :count), updated_at = {now}
    WHERE node_id = :node_id AND profile = :profile
""")


@dataclass(frozen=True, slots=True)
class BoundUnit:
    missing: bool
    pci_address: str  # empty if unknown
    holder: str = ""  # a `CardHolder`, if the host uses the card


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldUnit:
    """A unit as it was last reported, with its state in the ledger."""

    reported: ReportedUnit
    position: int
    missing: bool = False
    bound_to: str | None = None

    @property
    def uuid(self) -> str:
        return self.reported.uuid

    @property
    def state(self) -> str:
        """One of free, bound, missing and cut (a card in MIG mode)."""
        if self.missing:
            return "missing"
        if self.bound_to is not None:
            return "bound"
        return "cut" if self.reported.mig_mode and self.reported.unit is Unit.CARD else "free"


@dataclass(frozen=True, slots=True)
class GpuPool:
    total: int = 0
    used: int = 0


@dataclass(frozen=True, slots=True)
class NodeGpus:
    kind: str = ""
    units: tuple[HeldUnit, ...] = ()
    pools: Mapping[str, GpuPool] = field(default_factory=dict)  # by MIG profile; "" means whole cards

    def of(self, unit: Unit) -> tuple[HeldUnit, ...]:
        return tuple(held for held in self.units if held.reported.unit is unit)

    def counts(self) -> dict[str, GpuPool]:
        """Count pools and units together, by profile. A declared total takes precedence over the reported units."""
        slices = self.of(Unit.SLICE)
        counts = {}
        for profile in sorted({"", *self.pools, *(held.reported.profile for held in slices)}):
            units = [held for held in slices if held.reported.profile == profile] if profile else self.of(Unit.CARD)
            present = sum(not held.missing and (bool(profile) or not held.reported.mig_mode) for held in units)
            pool = self.pools.get(profile, GpuPool())
            bound = sum(held.bound_to is not None for held in units)
            counts[profile] = GpuPool(pool.total or present, pool.used + bound)
        return counts

    def inventory(self) -> GpuInventory:
        cards = []
        slices = []
        for held in self.units:
            unit = held.reported
            state = (held.bound_to, held.missing)
            if unit.unit is Unit.CARD:
                cards.append(GpuDevice(unit.uuid, unit.model, unit.mig_capable, unit.mig_mode, *state))
            else:
                slices.append(MigInstance(unit.uuid, unit.profile, unit.kind, unit.parent_gpu_uuid, *state))
        whole = self.pools.get("", GpuPool())
        return GpuInventory(
            count=whole.total,
            used=whole.used,
            kind=self.kind,
            profiles={profile: pool.total for profile, pool in self.pools.items() if profile},
            profiles_used={profile: pool.used for profile, pool in self.pools.items() if profile},
            devices=tuple(cards),
            instances=tuple(slices),
        )


def of_node(source: Source, node_id: int) -> NodeGpus:
    return of_nodes(source, [node_id]).get(node_id, NodeGpus())


def of_nodes(source: Source, node_ids: Collection[int]) -> dict[int, NodeGpus]:
    if not node_ids:
        return {}
    kinds = {}
    units = defaultdict(list)
    pools = defaultdict[int, dict[str, GpuPool]](dict)
    for row in UNITS.all(source, nodes=node_ids):
        units[row["node_id"]].append(from_row(HeldUnit, row, reported=from_row(ReportedUnit, row)))
    for row in POOLS.all(source, nodes=node_ids):
        kinds[row["id"]] = row["gpu_kind"]
        if row["profile"] is not None:
            pools[row["id"]][row["profile"]] = from_row(GpuPool, row)
    return {node_id: NodeGpus(kind, tuple(units[node_id]), pools[node_id]) for node_id, kind in kinds.items()}


class Stock:
    """The GPUs of some locked nodes. They are read once, however many instances take some."""

    def __init__(self, conn: Connection, node_ids: Collection[int]) -> None:
        self._conn = conn
        self._inventories = {node_id: known.inventory() for node_id, known in of_nodes(conn, node_ids).items()}

    def take(
        self, node_id: int, instance_uuid: str, request: GpuRequest, required: tuple[str, ...] = ()
    ) -> tuple[str, ...] | None:
        """Allocate GPUs. Return the bound units, nothing if they come from a pool, or None if too few are free.

        `required` are the units that the domain has already: it gets exactly these or none. It is never in a batch.
        """
        conn = self._conn
        inventory = self._inventories.get(node_id, NO_GPUS)
        uuids = choose(inventory, request)
        if uuids and required:
            units: tuple[GpuDevice | MigInstance, ...] = (*inventory.devices, *inventory.instances)
            free = {unit.uuid for unit in units if unit.is_free}
            uuids = required if len(required) == request.count and free.issuperset(required) else None
        if uuids is None:
            return None
        if not uuids:
            if not TAKE_COUNTED.run(conn, node_id=node_id, profile=request.profile, count=request.count).rowcount:
                return None
        elif not bind(conn, node_id, instance_uuid, uuids):  # another node has taken one over
            UNBIND.run(conn, instance_uuid=instance_uuid, node_id=node_id, uuids=uuids)
            return None
        self._inventories[node_id] = with_bound(inventory, request, instance_uuid)
        return uuids


def bind(conn: Connection, node_id: int, instance_uuid: str, uuids: Sequence[str]) -> bool:
    """Bind free units. On False, one was not free, and the caller must undo the others."""
    return BIND.run(conn, uuids=uuids, node_id=node_id, instance_uuid=instance_uuid).rowcount == len(uuids)


def release(conn: Connection, charge: Charge) -> None:
    """Free the GPUs of one charge, on its node only."""
    if charge.gpus.count > charge.gpus_counted:
        UNBIND.run(conn, instance_uuid=charge.instance_uuid, node_id=charge.node_id, uuids=None)
    if charge.gpus_counted:
        RETURN_COUNTED.run(conn, node_id=charge.node_id, profile=charge.gpus.profile, count=charge.gpus_counted)


def held_by(db: Database, instance_uuid: str, node_id: int) -> dict[str, BoundUnit]:
    """Return the units that an instance holds on a node, by uuid."""
    units = {}
    for row in BOUND.all(db, instance_uuid=instance_uuid, node_id=node_id):
        details = from_row(ReportedUnit, row).details
        units[row["uuid"]] = BoundUnit(bool(row["missing"]), details.get("pci_bus_id", ""), details.get(HELD_BY, ""))
    return units
