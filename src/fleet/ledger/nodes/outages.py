"""What the ledger knows about missing nodes, for the decision to fence one. An outage begins with the last sample."""

import json
from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql, from_row, to_json
from fleet.ledger.nodes import cordons, fencing_order, fencings, maintenance_nodes, releases, samples
from fleet.ledger.records import events
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET, RECOVERY
from fleet.model.fencing.fence_conditions import ClusterFacts, FenceReason, FenceRefusal, Outage
from fleet.model.fencing.fencing import Fencing
from fleet.model.tasks.task import MoveState, Task, TaskKind

REFUSED: Final = "automatic fencing refused"

# Whether the task `t` has evacuated the node `n` since the last sample in its capacity row `c`.
EVACUATES_IN_OUTAGE: Final = f"""
    t.kind = 'evacuate' AND t.node = n.name AND t.created_at > c.sample_at AND NOT ({tasks.IS_OF_BROKEN_HOST})
"""
# The repetitions of a fencing that keeps failing must not use up the limit for good. Nor does the limit concern a
# host that was off already.
_ATTEMPTS = f"""
    FROM fencings f WHERE f.requested_by = '{RECOVERY}' AND f.action <> 'check' AND f.state <> 'cancelled'
        AND f.created_at > {{now}} - 3600 * 1000000 AND COALESCE(f.power_before, '') <> 'off'
        AND (f.state = 'done' OR NOT EXISTS (SELECT 1 FROM fencings earlier
            WHERE earlier.node = f.node AND earlier.outage_at = f.outage_at AND earlier.state = 'failed'
                AND earlier.requested_by = '{RECOVERY}' AND earlier.created_at <= {{now}} - 3600 * 1000000))
"""
# The host of such an evacuation may be on, and keeps its guests outside Ceph. A replica can wait in it for ever.
_HAS_ONLY_BLOCKED = """(t.state IN ('done', 'failed') OR (t.state = 'running' AND t.created_at < {now} - 600 * 1000000))
    AND EXISTS (SELECT 1 FROM fencings f WHERE f.id = t.id AND f.action = 'block')"""
# stored(0.2.0): the outage of its fencings is unknown, so each counts as an outage of its own.
_OUTAGE = "COALESCE(f.outage_at, f.id)"
MISSING = Sql(f"""
    SELECT n.id AS node_id, n.name, {cordons.CHOSEN_SCHEDULING}, n.fence_refusals, c.sample_at, {{now}} AS read_at,
        COALESCE(n.stopped_at >= c.sample_at, 0) AS has_announced_stop,
        COALESCE(n.shutdown_at >= c.sample_at, 0) AS has_announced_shutdown, c.used_instances > 0 AS has_instances,
        CASE WHEN n.fence_refusal_outage_at = c.sample_at THEN n.fence_refusal END AS refusal,
        COALESCE(n.heard_at, 0) AS heard_at, {samples.SILENCE_METRIC},
        {releases.IS_REFUSED} AS is_refused,
        {releases.IS_REFUSED} AND {releases.HAS_REPLACED_GUESTS} AS is_refused_with_copies,
        EXISTS (SELECT 1 FROM operations o
            WHERE o.node_id = n.id AND o.state = 'running' AND o.lease_expires_at > {{now}}) AS holds_lease,
        (SELECT COUNT(DISTINCT {_OUTAGE}) {_ATTEMPTS} AND f.node = n.name AND f.created_at > c.sample_at)
            AS own_attempts,
        EXISTS (SELECT 1 FROM tasks t WHERE {EVACUATES_IN_OUTAGE} AND {_HAS_ONLY_BLOCKED}) AS is_blocked,
        EXISTS (SELECT 1 FROM tasks t WHERE {EVACUATES_IN_OUTAGE} AND NOT ({_HAS_ONLY_BLOCKED})) AS is_evacuated
    FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.state = 'missing' ORDER BY c.sample_at, n.name
""")
CLUSTER = Sql(f"""
    SELECT (SELECT COUNT(*) FROM nodes WHERE state <> 'deleted') AS nodes,
        (SELECT COUNT(*) FROM (SELECT DISTINCT f.node, {_OUTAGE} AS outage {_ATTEMPTS}) fenced) AS attempts,
        (SELECT MIN(node) FROM fencings
            WHERE state IN ('requested', 'running') AND action IN ('off', 'block') AND id <> :own) AS being_fenced
""")
MISSING_AMONG = Sql("SELECT name FROM nodes WHERE name IN :names AND state = 'missing'")
OUTAGE_AT = Sql("""
    SELECT c.sample_at FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.name = :name AND n.state = 'missing'
""")
EVACUATING = Sql("SELECT node FROM tasks WHERE state = 'running' AND kind = 'evacuate' ORDER BY node")
KEEP_REFUSALS = Sql("UPDATE nodes SET fence_refusals = :refusals WHERE id = :node_id")
SET_CURRENT_REFUSAL = Sql("""
    UPDATE nodes SET fence_refusal = :reason, fence_refusal_outage_at = :sample_at WHERE id = :node_id
""")
ANNOUNCE_SHUTDOWN = Sql("UPDATE nodes SET stopped_at = {now}, shutdown_at = {now} WHERE name = :name")
ANNOUNCE_STOP = Sql("UPDATE nodes SET stopped_at = {now} WHERE name = :name")
END_SHUTDOWN = Sql("""
    UPDATE nodes SET stopped_at = NULL, shutdown_at = NULL WHERE id = :id AND shutdown_at >= stopped_at
""")


def read(db: Database, own_fencing_id: str = "") -> ClusterFacts:
    with db.read() as conn:
        missing = MISSING.all(conn)
        cluster = CLUSTER.one(conn, own=own_fencing_id)
        results = fencings.in_outages(conn) if missing else {}
        in_maintenance = maintenance_nodes.in_maintenance(conn) if missing else set()
    unexpected = [row for row in missing if not row["is_evacuated"] and row["name"] not in in_maintenance]
    outages = [_outage(row, results.get(row["name"], [])) for row in unexpected]
    nodes = cluster["nodes"] - (len(missing) - len(outages))
    being_evacuated = _being_evacuated(db, {row["name"] for row in missing}) if outages else None
    return from_row(ClusterFacts, cluster, outages=outages, nodes=nodes, being_evacuated=being_evacuated)


def _being_evacuated(db: Database, missing: Collection[str]) -> str | None:
    for node in EVACUATING.scalars(db):
        task = tasks.running(db, TaskKind.EVACUATE, node)
        if task and _makes_progress(task, missing):
            return task.node
    return None


def _makes_progress(evacuation: Task, missing: Collection[str]) -> bool:
    """A wait for room or for a disk can take hours. A move to a dead node ends only with the fencing of that node."""
    moving = evacuation.having(MoveState.MOVING)
    if moving:
        return any(not move.disk_wait and move.destination not in missing for move in moving)
    return bool(evacuation.having(MoveState.PLANNED)) or not evacuation.having(MoveState.WAITING)


def _outage(row: Record, results: list[Fencing]) -> Outage:
    refusals = json.loads(row["fence_refusals"] or "{}")
    reported = refusals["reasons"] if refusals.get("sample_at") == row["sample_at"] else []
    return from_row(
        Outage,
        row,
        reported=reported,
        fencings=results,
        silence_metric=samples.silence_metric(row),
    )


def missing_among(db: Database, names: Collection[str]) -> set[str]:
    return set(MISSING_AMONG.scalars(db, names=names))


def began_at(db: Database, name: str) -> int | None:
    """Return the time of the node's last sample. None: the node is not missing."""
    return next(iter(OUTAGE_AT.scalars(db, name=name)), None)


def record_sign_of_life(db: Database, name: str) -> None:
    db.unit(lambda conn: fencing_order.record_sign_of_life(conn, name))


def record_refusal(conn: Connection, outage: Outage, refusal: FenceRefusal) -> None:
    refusals = {"sample_at": outage.sample_at, "reasons": [*outage.reported, refusal.reason]}
    KEEP_REFUSALS.run(conn, node_id=outage.node_id, refusals=to_json(refusals))
    payload = {"reason": str(refusal.reason), "detail": refusal.detail}
    events.record(conn, "node", outage.name, REFUSED, payload, "warning", by=FLEET)


def set_current_refusal(conn: Connection, outage: Outage, reason: FenceReason | None) -> None:
    SET_CURRENT_REFUSAL.run(conn, node_id=outage.node_id, sample_at=outage.sample_at, reason=reason)


def announce_shutdown(db: Database, name: str) -> None:
    """The node's next sample ends the effect."""
    db.unit(lambda conn: ANNOUNCE_SHUTDOWN.run(conn, name=name))


def end_shutdown(db: Database, node_id: int) -> None:
    """The host has booted again. A stop that its daemons have announced since the shutdown still counts."""
    db.unit(lambda conn: END_SHUTDOWN.run(conn, id=node_id))


def announce_stop(db: Database, name: str) -> None:
    """The node's next sample ends the effect."""
    db.unit(lambda conn: ANNOUNCE_STOP.run(conn, name=name))
