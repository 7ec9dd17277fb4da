"""Release: a charge is deleted and exactly what it says goes back, in one transaction. A second release finds nothing.

Node row first, then the charge, then its payer (the recorded one: also after a claim expired), then the cluster.
Counters never go below zero: where a counter holds less than the charge, it is floored and an event says which counter,
which node, and how much was missing. `expected_demand` is not credited: it decays by itself.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger import plan_rows
from fleet.ledger.capacity import gpus, pending, storages, totals
from fleet.ledger.claims import claim_charges
from fleet.ledger.db import schema
from fleet.ledger.db.statements import Batch, Record, Sql, WideSelect
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import events
from fleet.ledger.records.events import Event
from fleet.model.admission import Charge
from fleet.model.gpu_inventory import GpuRequest
from fleet.model.resources import CLUSTER_DIMENSIONS, DIMENSIONS, Amounts

_OF_INSTANCE = "FROM charges WHERE instance_uuid = :instance_uuid"
FIND = WideSelect(schema.charges.columns.keys(), _OF_INSTANCE + " ORDER BY id")
LOCK = WideSelect(schema.charges.columns.keys(), _OF_INSTANCE + " ORDER BY id {for_update}")
NODES = Sql("SELECT node_id " + _OF_INSTANCE)
DELETE_CHARGES = Sql("DELETE " + _OF_INSTANCE)
DELETE_CHARGE = Sql("DELETE FROM charges WHERE id = :charge_id AND node_id = :node_id")
CREDIT_NODE = Sql("""
    UPDATE scheduler_node_capacity SET
        used_cpus = {greatest}(0, used_cpus - :cpus),
        used_memory_mb = {greatest}(0, used_memory_mb - :memory_mb),
        used_disk_gb = {greatest}(0, used_disk_gb - :disk_gb),
        used_instances = {greatest}(0, used_instances - :instances),
        pending_memory_mb = {greatest}(0, pending_memory_mb - :pending_memory_mb),
        pending_disk_gb = {greatest}(0, pending_disk_gb - :pending_disk_gb),
        sleepy_memory_mb = {greatest}(0, sleepy_memory_mb - :sleepy_memory_mb),
        generation = generation + 1, updated_at = {now}
    WHERE node_id = :node_id
""")
CLUSTER_ROW = Sql("""
    SELECT unclaimed_used_cpus, unclaimed_used_memory_mb, unclaimed_used_disk_gb
    FROM cluster_capacity WHERE id = 1 {for_update}
""")
_CREDIT_CLUSTER = """
    UPDATE cluster_capacity SET
        unclaimed_used_cpus = {greatest}(0, unclaimed_used_cpus - :cpus),
        unclaimed_used_memory_mb = {greatest}(0, unclaimed_used_memory_mb - :memory_mb),
        unclaimed_used_disk_gb = {greatest}(0, unclaimed_used_disk_gb - :disk_gb),
        updated_at = {now}
    WHERE id = 1
"""
# The hottest row of all is held for one statement, but where it holds too little.
CREDIT_CLUSTER = Sql(
    _CREDIT_CLUSTER
    + """ AND unclaimed_used_cpus >= :cpus AND unclaimed_used_memory_mb >= :memory_mb
          AND unclaimed_used_disk_gb >= :disk_gb"""
)
CREDIT_CLUSTER_FLOORED = Sql(_CREDIT_CLUSTER)

RELEASED: Final = "instance placement released"
CLAMPED: Final = "capacity counter clamped at zero"


@dataclass(frozen=True, slots=True)
class Released:
    """What was given back. `clamped` names the counters that held less than the charge, with the missing amount."""

    charges: tuple[Charge, ...]
    clamped: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class NothingToRelease:
    """The instance holds no charge: it was released before, or never admitted."""


class ChargeMovedError(Exception):
    """The charge moved to another node before its node was locked: nothing was written, try again."""


def release(conn: Connection, plan: Plan, wanted: ReleaseCharges) -> Released | NothingToRelease:
    """Release every charge of the instance. The plan's rows are written also where there is none to release."""
    instance_uuid, about = wanted.instance_uuid, wanted.about
    nodes = lock_nodes(conn, instance_uuid)
    # Read again, and locked: what a charge counts for, and who pays it, may have changed while nodes were waited for.
    gone = locked_charges_of(conn, instance_uuid)
    if not {charge.node_id for charge in gone} <= nodes.keys():
        raise ChargeMovedError(instance_uuid)
    batch = Batch(conn)
    DELETE_CHARGES.into(batch, instance_uuid=instance_uuid)
    clamped: list[tuple[str, int]] = []
    change = totals.Change()
    for charge in gone:
        change += credit_node(batch, charge, nodes[charge.node_id], clamped)
    went = [_node_after(charge, nodes[charge.node_id]) for charge in gone]
    if about and not gone:
        went = [{"charges": 0}]
    told = [Event("instance", instance_uuid, RELEASED, {**each, **about}) for each in went]
    needed = plan_rows.into(batch, replace(plan, events=(*plan.events, *told)))
    answers = batch.send()
    if answers[0].matched != len(gone):
        # A move began while this transaction waited for the lock of a charge.
        raise ChargeMovedError(instance_uuid)
    plan_rows.check(needed, answers)
    # Claims before the cluster, whatever pays: that is the lock order. Its row comes last of all that is written.
    paid = [charge for charge in gone if charge.role == "primary"]
    for charge in sorted(paid, key=lambda item: (item.payer is None, item.payer)):
        clamped += give_back(conn, charge.payer, charge.paid)
    totals.apply(conn, change)
    record_clamps(conn, instance_uuid, clamped)
    return Released(tuple(gone), tuple(clamped)) if gone else NothingToRelease()


def _node_after(charge: Charge, before: Record | None) -> dict[str, Any]:
    """Return what a charge gave back, to whom, and what its node holds after that."""
    payload = {**charge.amounts.as_dict(), "payer": charge.payer or "cluster"}
    if before is None:
        return {"node": None, "node_id": charge.node_id, **payload}
    used = {
        f"node_used_{name}": max(0, before[f"used_{name}"] - getattr(charge.amounts, name))
        for name in CLUSTER_DIMENSIONS
    }
    return {"node": before["name"], **payload, **used}


def record_clamps(conn: Connection, instance_uuid: str, clamped: Sequence[tuple[str, int]]) -> None:
    """Record each counter that held less than what was taken from it, with what was missing."""
    for name, missing in clamped:
        kind, _, rest = name.partition(" ")
        node = node_rows.name_of(conn, int(rest.split()[0])) if kind == "node" else None
        payload = {"counter": name, "node": node, "missing": missing, "released": instance_uuid}
        events.record(conn, "instance", instance_uuid, CLAMPED, payload, level="warning")


def charges_of(conn: Connection, instance_uuid: str) -> list[Charge]:
    """Return the instance's charges as this transaction sees them."""
    return [charge_of(row) for row in FIND.all(conn, instance_uuid=instance_uuid)]


def locked_charges_of(conn: Connection, instance_uuid: str) -> list[Charge]:
    """Return the instance's charges and hold their rows: neither node nor payer changes before the transaction ends."""
    return [charge_of(row) for row in LOCK.all(conn, instance_uuid=instance_uuid)]


def charge_of(row: Record) -> Charge:
    """Return the charge of a row of `charges`."""
    return Charge(
        charge_id=row["id"],
        instance_uuid=row["instance_uuid"],
        namespace=row["namespace"],
        node_id=row["node_id"],
        role=row["role"],
        payer=row["payer"],
        amounts=Amounts(row["cpus"], row["memory_mb"], row["disk_gb"], row["instances"]),
        placed_at_us=row["placed_at"],
        settled_at_us=row["settled_at"],
        grown=Amounts(row["grown_cpus"], row["grown_memory_mb"], row["grown_disk_gb"]),
        grown_at_us=row["grown_at"],
        ahead=Amounts(row["ahead_cpus"], row["ahead_memory_mb"], row["ahead_disk_gb"]),
        gpus=GpuRequest(row["gpus"], row["gpu_kind"], row["gpu_profile"]),
        gpus_counted=row["gpus_counted"],
        sleepy=bool(row["sleepy"]),
    )


def lock_nodes(conn: Connection, instance_uuid: str) -> dict[int, Record | None]:
    """Lock the rows of the nodes that hold the instance's charges, by id, and their storages. None: no row."""
    node_ids = {node_id for (node_id,) in NODES.run(conn, instance_uuid=instance_uuid).fetchall()}
    rows = {node_id: lock_node(conn, node_id) for node_id in sorted(node_ids)}
    storages.lock(conn, storages.of_nodes(rows.values()))
    return rows


def lock_node(conn: Connection, node_id: int) -> Record | None:
    """Lock a node's row and return it with the node's name; None: it has none."""
    return next(iter(node_rows.LOCK_NAMED.all(conn, node_id=node_id)), None)


def delete_charge(conn: Connection, charge: Charge) -> bool:
    """Delete a charge where it was found, its node's row being locked; False: somebody else did."""
    return DELETE_CHARGE.run(conn, charge_id=charge.charge_id, node_id=charge.node_id).rowcount == 1


def credit_node(
    target: Connection | Batch, charge: Charge, before: Record | None, clamped: list[tuple[str, int]]
) -> totals.Change:
    """Credit a deleted charge to its node's row, as the caller locked it. Return what that changes in the totals.

    Its GPUs are free again: those of this node only. Counters that held less than the charge are floored and noted in
    `clamped` with the missing amount.
    """
    if charge.gpus.count:
        gpus.give_back(target.connection if isinstance(target, Batch) else target, charge)
    if before is None:
        return totals.Change()
    was_pending = pending.amounts(charge, before["sample_at"])
    return credit(target, before, charge.amounts, was_pending, clamped, sleepy=charge.sleepy)


def credit_recorded(conn: Connection, charge: Charge, before: Record | None) -> totals.Change:
    """Credit a charge to its node's row, and record what that held too little of."""
    clamped: list[tuple[str, int]] = []
    change = credit_node(conn, charge, before, clamped)
    record_clamps(conn, charge.instance_uuid, clamped)
    return change


def credit(
    target: Connection | Batch,
    before: Record,
    amounts: Amounts,
    was_pending: tuple[int, int],
    clamped: list[tuple[str, int]],
    *,
    sleepy: bool = False,
) -> totals.Change:
    """Credit amounts to a node's row, as it stands under the caller's lock; `was_pending`: memory and disk of them."""
    CREDIT_NODE.into(
        target,
        amounts.as_dict(),
        node_id=before["node_id"],
        pending_memory_mb=was_pending[0],
        pending_disk_gb=was_pending[1],
        sleepy_memory_mb=amounts.memory_mb if sleepy else 0,
    )
    short = [(name, getattr(amounts, name) - before[f"used_{name}"]) for name in DIMENSIONS]
    clamped += [(f"node {before['node_id']} used_{name}", missing) for name, missing in short if missing > 0]
    if before["counted"]:
        return totals.Change(storages=storages.of_nodes([before]))
    used = {f"used_{name}": max(0, -missing) for name, missing in short}
    return totals.difference(before, {**before, **used})


def give_back(conn: Connection, payer: str | None, amounts: Amounts) -> list[tuple[str, int]]:
    """Credit an unfolded claim, else the cluster. Return the counters that held less, with what was missing."""
    from_claim = None if payer is None else claim_charges.credit(conn, payer, amounts)
    if from_claim is not None:
        return from_claim
    given = {name: getattr(amounts, name) for name in CLUSTER_DIMENSIONS}
    if CREDIT_CLUSTER.run(conn, given).rowcount == 1:
        return []
    row = CLUSTER_ROW.run(conn).mappings().first()
    CREDIT_CLUSTER_FLOORED.run(conn, given)
    if row is None:
        return []
    return [
        (f"cluster unclaimed_used_{name}", amount - row[f"unclaimed_used_{name}"])
        for name, amount in given.items()
        if row[f"unclaimed_used_{name}"] < amount
    ]
