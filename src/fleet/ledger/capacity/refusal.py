"""Why a guard refused: figures read after the rollback, on a connection of their own.

They can differ from what the guard saw, and may even show room: the answer stays a refusal, it is only less sharp.
"""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from sqlalchemy import Connection, RowMapping

from fleet.ledger.capacity import cluster, gpus, storages
from fleet.ledger.claims import claim_charges
from fleet.ledger.db.database import Database, decimal_of
from fleet.ledger.db.statements import Sql
from fleet.ledger.plan import Growth, Guards
from fleet.model.admission import Refused, Stage
from fleet.model.errors import InvariantViolation
from fleet.model.gpu_inventory import free_units, owned_units
from fleet.model.resources import CLUSTER_DIMENSIONS, DIMENSIONS, Amounts, DimensionFigure

NODE = Sql("SELECT c.*, {now} - c.sample_at AS age_us FROM scheduler_node_capacity c WHERE node_id = :node_id")
HOLD = Sql("SELECT id FROM nodes WHERE id = :node_id {share}")
UNSIZED = Sql("""
    SELECT n.id FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.id = :node_id AND c.node_id IS NULL AND n.state = 'created' AND n.scheduling = 'enabled' {share}
""")
UNGUARDED = Guards(sample_age_max_seconds=0)


def hold_unsized(conn: Connection, node_id: int) -> None:
    """Hold the row of a node that has no capacity row: its first sample waits, and counts what is charged before it."""
    HOLD.run(conn, node_id=node_id).first()


def is_unsized(conn: Connection, node_id: int) -> bool:
    """Return whether the node is registered and only its first sample is missing: nobody removed or cordoned it.

    Its row is held, as by `hold_unsized`.
    """
    return UNSIZED.run(conn, node_id=node_id).first() is not None


def explain(db: Database, growth: Growth, guards: Guards | None, stage: Stage, payer: str | None) -> Refused:
    """Return the refusal of `stage` with its figures."""
    with db.read() as conn:
        if stage is Stage.NODE:
            return _node(conn, growth, guards or UNGUARDED)
        if stage is Stage.GPU:
            return _gpus(conn, growth)
        if stage is Stage.CLAIM:
            row = claim_charges.READ.run(conn, uuid=payer).mappings().first()
            unclaimed = _cluster(cluster.READ.run(conn).mappings().first(), growth)
            return Refused(growth.node_id, stage, _claim(row, growth) if row is not None else (), unclaimed=unclaimed)
        row = cluster.READ.run(conn).mappings().first()
        return Refused(
            growth.node_id, stage, _cluster(row, growth), idle={} if row is None else cluster.claims_unused(row)
        )


def _node(conn: Connection, growth: Growth, guards: Guards) -> Refused:
    row = NODE.run(conn, node_id=growth.node_id).mappings().first()
    if row is None:
        return Refused(growth.node_id, Stage.NODE, ineligible="no_capacity_row")
    figures = [
        _figure(name, row[f"limit_{name}"], row[f"used_{name}"], growth.added, growth.unjudged) for name in DIMENSIONS
    ]
    if row["storage"]:
        figures[DIMENSIONS.index("disk_gb")] = storages.room(conn, row, growth)
    demand = _demand(row, growth, guards)
    if demand is not None:
        figures.append(demand)
    age = row["age_us"] / 1_000_000
    ineligible = ""
    if row["state"] != "active":
        ineligible = "state"
    elif row["scheduling"] not in growth.schedulings:
        ineligible = "scheduling"
    elif age >= guards.sample_age_max_seconds:
        ineligible = "sample_age"
    elif not row["counted"]:
        ineligible = "not_counted"
    return Refused(
        growth.node_id,
        Stage.NODE,
        tuple(figures),
        state=row["state"],
        scheduling=row["scheduling"],
        sample_age_seconds=round(age, 3),
        ineligible=ineligible,
    )


def _gpus(conn: Connection, growth: Growth) -> Refused:
    inventory = gpus.of_node(conn, growth.node_id).inventory()
    owned, free = owned_units(inventory, growth.gpus), free_units(inventory, growth.gpus)
    figure = DimensionFigure.of("gpus", limit=owned, used=owned - free, requested=growth.gpus.count)
    return Refused(growth.node_id, Stage.GPU, (figure,))


def _demand(row: Any, growth: Growth, guards: Guards) -> DimensionFigure | None:
    """Return the demand clause's figures, what was measured and what is expected each beside their sum."""
    load, schedulable = decimal_of(row["cpu_load_1"]), row["cpu_schedulable"]
    if guards.target_load <= 0 or load is None or schedulable is None:
        return None
    expected = decimal_of(row["expected_demand"]) or Decimal(0)
    used = load + expected
    limit = guards.target_load * schedulable
    over = max(0, used - limit) if growth.added.cpus > growth.unjudged else 0
    return DimensionFigure(
        "demand",
        float(limit),
        float(used),
        float(growth.demand),
        exceeded=over > 0,
        shortfall=float(over),
        cpu_load_1=float(load),
        expected_demand=float(expected),
    )


def _figure(name: str, limit: int | None, used: int, added: Amounts, unjudged: int) -> DimensionFigure:
    """Judge one dimension as the guard does: where a charge that is there does not grow, nothing is exceeded."""
    requested = getattr(added, name)
    return DimensionFigure.of(name, limit=limit, used=used, requested=requested, judged=requested > unjudged)


def _claim(row: RowMapping, growth: Growth) -> tuple[DimensionFigure, ...]:
    return tuple(
        _figure(name, row[f"limit_{name}"], row[f"used_{name}"], growth.paid, growth.unjudged_by_payer)
        for name in CLUSTER_DIMENSIONS
    )


def _cluster(row: Any, growth: Growth) -> tuple[DimensionFigure, ...]:
    """Return the unclaimed side: limit is what is not promised to claims, use includes what claims overdraw."""
    if row is None:
        # A guard that has no row to match is a broken database, not a full cluster.
        raise InvariantViolation(cluster.MISSING)
    return tuple(
        _figure(name, *cluster.unclaimed_side(row, name), growth.paid, growth.unjudged_by_payer)
        for name in CLUSTER_DIMENSIONS
    )
