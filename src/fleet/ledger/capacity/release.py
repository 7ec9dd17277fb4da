"""Release: deletes charges, and credits their nodes and recorded payers with exactly what the charges hold.

A second release finds nothing. `expected_demand` is not credited, because it decays with time.
"""

from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger import plan_rows
from fleet.ledger.capacity import charges, departures, holdings, locked_memory, pending, storages
from fleet.ledger.capacity.totals import TotalsChange
from fleet.ledger.claims import claim_charges
from fleet.ledger.db.statements import Batch, Record, Sql, amounts_of, columns_of, each
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import NOTHING, Charge
from fleet.model.capacity.quota import change_between
from fleet.model.capacity.resources import DIMENSIONS, Amounts

RELEASED = "instance placement released"
CLAMPED = "capacity counter clamped at zero"

NODES = Sql("SELECT node_id, holdings FROM charges WHERE instance_uuid = :uuid")
DELETE = Sql("DELETE FROM charges WHERE instance_uuid = :uuid")
CREDIT_NODE = Sql(f"""
    UPDATE scheduler_node_capacity SET {each("used_# = {greatest}(0, used_# - :#)", DIMENSIONS)},
        {each("pending_# = {greatest}(0, pending_# - :pending_#)", pending.DIMENSIONS)},
        sleepy_memory_mb = {{greatest}}(0, sleepy_memory_mb - :sleepy * :memory_mb),
        {departures.ADD}, generation = generation + 1, updated_at = {{now}}
    WHERE node_id = :node_id
""")
LOCK_CLUSTER = Sql("SELECT * FROM cluster_capacity WHERE id = 1 {for_update}")
CREDIT_CLUSTER = Sql(f"""
    UPDATE cluster_capacity SET {each("unclaimed_used_# = unclaimed_used_# - :#")}, updated_at = {{now}}
    WHERE id = 1 AND {each("unclaimed_used_# >= :#", joiner=" AND ")}
""")


@dataclass(frozen=True, slots=True)
class Released:
    charges: tuple[Charge, ...]
    clamped: tuple[tuple[str, int], ...]  # counters that held less than the charge, with the missing amount


@dataclass(frozen=True, slots=True)
class NothingToRelease:
    """The instance has no charge."""


class ChargeMovedError(Exception):
    """A charge moved to another node before its node was locked. Roll back and try again."""


class Credits:
    """The capacity that one transaction returns. No counter goes below zero; a shortfall becomes an event."""

    def __init__(self, conn: Connection, instance_uuid: str) -> None:
        self._conn = conn
        self._uuid = instance_uuid
        self.totals = TotalsChange()
        self.clamped: list[Record] = []

    def remove_from_node(
        self, target: Connection | Batch, charge: Charge, node: Record | None, *, frees_disk: bool = True
    ) -> None:
        """Return the amounts of a whole charge. `node` is the locked capacity row, if the node has one."""
        if node is not None:
            was_pending = pending.amounts(charge, node["sample_at"])
            self.to_node(target, node, charge.amounts, was_pending, sleepy=charge.sleepy, frees_disk=frees_disk)

    def to_node(
        self,
        target: Connection | Batch,
        node: Record,
        amounts: Amounts,
        was_pending: Amounts,
        *,
        sleepy: bool,
        frees_disk: bool = True,
    ) -> None:
        values = {**amounts.as_dict(), **columns_of(pending=was_pending)}
        values |= departures.values_for_add(amounts, was_pending, frees_disk=frees_disk)
        CREDIT_NODE.into(target, values, node_id=node["node_id"], sleepy=sleepy)
        self.totals.add_use(node, -self._clamp(f"node {node['node_id']}", node, "used_", amounts))

    def to_claim(self, uuid: str, amounts: Amounts, exclusive: Amounts) -> bool:
        """Credit a claim, even an expired one. Return False if it is folded or deleted."""
        row = claim_charges.LOCK_UNFOLDED.first(self._conn, uuid=uuid)
        if row is not None:
            claim_charges.adjust(self._conn, row, -self._clamp(f"claim {uuid}", row, "used_", amounts), -exclusive)
        return row is not None

    def to_payer(self, claim: str | None, amounts: Amounts, exclusive: Amounts = NOTHING) -> None:
        if amounts == exclusive == NOTHING or (claim is not None and self.to_claim(claim, amounts, exclusive)):
            return
        # Normally one statement, because all transactions compete for this row.
        if CREDIT_CLUSTER.run(self._conn, amounts.as_dict()).rowcount == 0 and (row := LOCK_CLUSTER.first(self._conn)):
            CREDIT_CLUSTER.run(self._conn, self._clamp("cluster", row, "unclaimed_used_", amounts).as_dict())

    def finish(self) -> None:
        self.totals.apply(self._conn)
        for payload in self.clamped:
            events.record(
                self._conn, "instance", self._uuid, CLAMPED, {**payload, "released": self._uuid}, "warning", by=FLEET
            )

    def _clamp(self, owner: str, row: Record, prefix: str, amounts: Amounts) -> Amounts:
        """Return the part of `amounts` that the row's counters hold, and note the rest."""
        shortfall = (amounts - amounts_of(row, prefix)).floored()
        for name, missing in shortfall.as_dict().items():
            if missing and prefix + name in row:
                self.clamped.append({"counter": f"{owner} {prefix}{name}", "node": row.get("name"), "missing": missing})
        return amounts - shortfall


def lock_charges(conn: Connection, uuid: str) -> tuple[list[Charge], dict[int, Record | None]]:
    """Lock an instance's nodes, shared counters and charges. Return the charges, and the capacity rows by node id."""
    rows = NODES.all(conn, uuid=uuid)
    nodes = {node_id: node_rows.lock(conn, node_id) for node_id in sorted(row["node_id"] for row in rows)}
    storages.lock(conn, {node["storage"] for node in nodes.values() if node and node["storage"]})
    holdings.lock_shared(conn, {one.shared for row in rows for one in charges.holdings_of(row["holdings"])})
    held = charges.lock(conn, uuid)
    if any(charge.node_id not in nodes for charge in held):
        raise ChargeMovedError(uuid)
    return held, nodes


def release(conn: Connection, plan: Plan, wanted: ReleaseCharges) -> Released | NothingToRelease:
    """Release all charges of an instance. The plan's rows are written even if it has none."""
    uuid = wanted.instance_uuid
    held, nodes = lock_charges(conn, uuid)
    batch = Batch(conn)
    refunds = Credits(conn, uuid)
    for charge in held:
        locked_memory.restore_limit(conn, charge.node_id, charge.holdings, refunds.totals)
    holdings.release(conn, held)
    DELETE.into(batch, uuid=uuid)
    for charge in held:
        refunds.remove_from_node(batch, charge, nodes[charge.node_id])
    required = plan_rows.into(batch, plan)
    for charge in held:
        payload = {**charge.size.as_dict(), "payer": charge.payer or "cluster"}
        if node := nodes[charge.node_id]:
            used = (amounts_of(node, "used_") - charge.amounts).floored()
            payload = {"node": node["name"], **payload, **columns_of(node_used=used)}
        else:
            payload = {"node": None, "node_id": charge.node_id, **payload}
        events.record(batch, "instance", uuid, RELEASED, {**payload, **wanted.about}, by=wanted.by)
    if wanted.about and not held:
        events.record(batch, "instance", uuid, RELEASED, {"charges": 0, **wanted.about}, by=wanted.by)
    quota_counters.LOCK.into(batch, names={charge.namespace for charge in held})
    results = batch.send()
    if results[0].matched != len(held):
        raise ChargeMovedError(uuid)  # a move began while this transaction waited for the lock of a charge
    plan_rows.check(required, results)
    for quota in quota_counters.locked_by(results[-1]):
        quota_counters.store(conn, quota.after(change_between(held, ())))
    for charge in held:
        if charge.role == "primary":
            refunds.to_payer(charge.payer, charge.paid, charge.exclusive)
    refunds.finish()
    clamped = tuple((clamp["counter"], clamp["missing"]) for clamp in refunds.clamped)
    return Released(tuple(held), clamped) if held else NothingToRelease()
