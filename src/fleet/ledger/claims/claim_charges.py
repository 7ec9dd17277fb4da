"""The use and the end of a claim (docs/adr/0014).

Use beyond a claim's limits is overage, which the cluster's row sums. An expired claim is folded: its limits and its use
return to the cluster's unclaimed counters. Charges keep naming a folded or deleted claim, but the cluster pays them.
Exclusive use (dedicated vCPUs and huge pages) counts against the limits, but never reaches the cluster's row.
"""

from sqlalchemy import Connection

from fleet.ledger.capacity import cluster
from fleet.ledger.db.statements import Batch, Record, Sql, amounts_of, columns_of, each
from fleet.ledger.plan import GuardRefused
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET, Actor
from fleet.model.capacity.admission import NOTHING, Stage
from fleet.model.capacity.resources import EXCLUSIVE_DIMENSIONS, Amounts
from fleet.model.errors import InvariantViolation

DELETED = "namespace claim deleted, capacity returned"
PAID_BY_CLUSTER = "(payer IS NULL OR payer NOT IN (SELECT uuid FROM namespace_claims WHERE folded = 0))"

COVERS = "coverage_state = 'active' AND expires_at > {now}"
_READ = f"SELECT k.*, {COVERS} AS covers, expires_at <= {{now}} AS ended FROM namespace_claims k WHERE uuid = :uuid"
READ = Sql(_READ)
LOCK = Sql(_READ + " {for_update}")
LOCK_UNFOLDED = Sql(_READ + " AND folded = 0 {for_update}")
EXPIRED = Sql("""
    SELECT uuid FROM namespace_claims
    WHERE folded = 0 AND expires_at <= {now} [AND namespace = :namespace] ORDER BY uuid
""")
_ADD = f"""
    UPDATE namespace_claims SET {each("used_# = used_# + :#")},
        {each("exclusive_# = {greatest}(0, exclusive_# + :exclusive_#)", EXCLUSIVE_DIMENSIONS)}, updated_at = {{now}}
    WHERE uuid = :uuid"""
ADJUST = Sql(_ADD)
CHARGE_ADVISORY = Sql(f"{_ADD} AND {COVERS}")
CHARGE_HARD = Sql(f"""
    {_ADD} AND {COVERS}
    AND (:net_cpus <= :unchecked OR used_cpus + exclusive_cpus + :net_cpus <= limit_cpus)
    AND (:net_memory_mb <= :unchecked OR used_memory_mb + exclusive_memory_mb + :net_memory_mb <= limit_memory_mb)
    AND (:net_disk_gb <= :unchecked OR used_disk_gb + :net_disk_gb <= limit_disk_gb)
""")
OVERAGE = Sql(f"UPDATE cluster_capacity SET {each('overage_# = overage_# + :#')}, updated_at = {{now}} WHERE id = 1")
FOLD = Sql(f"""
    UPDATE namespace_claims SET coverage_state = 'expired', folded = 1, {each("used_# = 0")},
        {each("exclusive_# = 0", EXCLUSIVE_DIMENSIONS)}, updated_at = {{now}}
    WHERE uuid = :uuid
""")
DELETE = Sql("DELETE FROM namespace_claims WHERE uuid = :uuid")
# A negative counter would offer capacity that does not exist.
RETURN_TO_CLUSTER = Sql(f"""
    UPDATE cluster_capacity SET {each("claimed_# = {greatest}(0, claimed_# - :limit_#)")},
        {each("overage_# = {greatest}(0, overage_# - :over_#)")},
        {each("unclaimed_used_# = unclaimed_used_# + :used_#")}, updated_at = {{now}}
    WHERE id = 1
""")


def charge(
    conn: Connection,
    uuid: str,
    amounts: Amounts,
    exclusive: Amounts,
    *,
    net: Amounts = NOTHING,
    unchecked: int | None = None,
) -> Record | None:
    """Charge a claim and return its new row, or None if it has ended. The caller must then call `update_overage`.

    With `unchecked`, enforcement is hard: a larger `net` increase that does not fit raises `GuardRefused`.
    """
    statement = CHARGE_ADVISORY if unchecked is None else CHARGE_HARD
    values = amounts.as_dict() | columns_of(exclusive=exclusive, net=net)
    if statement.run(conn, values, uuid=uuid, unchecked=unchecked).rowcount:
        return READ.one(conn, uuid=uuid)
    if statement is CHARGE_HARD and (row := LOCK.first(conn, uuid=uuid)) and row["covers"]:
        raise GuardRefused(Stage.CLAIM, uuid, net)
    return None


def charge_within_limits(batch: Batch, uuid: str, amounts: Amounts, exclusive: Amounts) -> None:
    """Add the hard guard for every dimension. If it matches, the claim has no overage, so nothing is left to do."""
    values = amounts.as_dict() | columns_of(exclusive=exclusive, net=amounts + exclusive)
    CHARGE_HARD.into(batch, values, uuid=uuid, unchecked=-1)


def adjust(conn: Connection, row: Record, delta: Amounts, exclusive: Amounts) -> None:
    """Add `delta` to the use of a locked claim, without a guard."""
    ADJUST.run(conn, delta.as_dict() | columns_of(exclusive=exclusive), uuid=row["uuid"])
    if not row["folded"]:
        update_overage(conn, row, after=delta)


def overage(row: Record, delta: Amounts = NOTHING) -> Amounts:
    """Return the claim's use beyond its limits, after adding `delta` to the use."""
    return (amounts_of(row, "used_") + delta - amounts_of(row, "limit_")).floored()


def update_overage(conn: Connection, row: Record, *, before: Amounts = NOTHING, after: Amounts = NOTHING) -> None:
    """Write the cluster's row, but only if the overage changes. `before` and `after` are relative to the row's use."""
    if (change := overage(row, after) - overage(row, before)) != NOTHING:
        OVERAGE.run(conn, change.as_dict())


def fold_expired(conn: Connection, uuid: str) -> bool:
    """Fold a claim. Return False if it has not expired, or is folded or deleted already."""
    row = LOCK_UNFOLDED.first(conn, uuid=uuid)
    if row is None or not row["ended"]:
        return False
    _fold(conn, row)
    _return_to_cluster(conn, row)
    return True


def delete(conn: Connection, uuid: str, *, by: Actor, request_event: str = "") -> Record | None:
    """Delete a claim and return its last row, or None if there is none. An expired claim is folded first."""
    if (row := LOCK.first(conn, uuid=uuid)) is None:
        return None
    last = row
    if row["ended"] and not row["folded"]:
        _fold(conn, row)
        last = READ.one(conn, uuid=uuid)
    DELETE.run(conn, uuid=uuid)
    if request_event:
        events.record(conn, "namespace", row["namespace"], request_event, {"claim": uuid}, by=by)
    # After this, only the event says which namespace the claim belonged to.
    payload = {"namespace": row["namespace"], "coverage_state": last["coverage_state"], **_figures(last)}
    record_event(conn, row, DELETED, payload, by)
    if not row["folded"]:
        _return_to_cluster(conn, row)
    return last


def record_event(conn: Connection, row: Record, message: str, payload: Record, by: Actor) -> None:
    for kind, name in (("claim", row["uuid"]), ("namespace", row["namespace"])):
        events.record(conn, kind, name, message, {"claim": row["uuid"], **payload}, by=by)


def _fold(conn: Connection, row: Record) -> None:
    FOLD.run(conn, row)
    record_event(conn, row, "namespace claim expired, usage folded", _figures(row), by=FLEET)


def _return_to_cluster(conn: Connection, row: Record) -> None:
    if RETURN_TO_CLUSTER.run(conn, row, **columns_of(over=overage(row))).rowcount == 0:
        raise InvariantViolation(cluster.MISSING)


def _figures(row: Record) -> dict[str, int]:
    return columns_of(limit=amounts_of(row, "limit_"), used=cluster.counted_use(row))
