"""What the ledger knows about missing nodes, for the decision to fence one. An outage begins with the last sample."""

import json
from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql, from_row, to_json
from fleet.ledger.nodes import cordons, fencings, maintenance_nodes, samples
from fleet.ledger.records import events, tasks
from fleet.model.fence_conditions import ClusterFacts, FenceRefusal, Outage
from fleet.model.fencing import Fencing
from fleet.model.task import MoveState, TaskKind

REFUSED: Final = "automatic fencing refused"

# Whether the task `t` has evacuated the node `n` since the last sample in its capacity row `c`.
EVACUATES_IN_OUTAGE: Final = "t.kind = 'evacuate' AND t.node = n.name AND t.created_at > c.sample_at"
WORKER_COLUMNS: Final = """
    n.worker IS NULL AND n.backend = 'simulated' AS is_simulated,
    JSON_EXTRACT(n.worker, '$.announces_stop') AS announces_stop
"""
_ATTEMPTS = """
    FROM fencings f WHERE f.requested_by = '' AND f.action <> 'check' AND f.state <> 'cancelled'
        AND f.created_at > {now} - 3600 * 1000000
"""
_OUTAGE = "COALESCE(f.outage_at, f.id)"  # compat(0.2.0): its fencings name no outage
MISSING = Sql(f"""
    SELECT n.id AS node_id, n.name, {cordons.CHOSEN_SCHEDULING}, n.fence_refusals, c.sample_at, {{now}} AS read_at,
        COALESCE(n.stopped_at >= c.sample_at, 0) AS has_announced_stop,
        COALESCE(n.heard_at, 0) AS heard_at, {WORKER_COLUMNS}, {samples.SILENCE_METRIC},
        EXISTS (SELECT 1 FROM operations o
            WHERE o.node_id = n.id AND o.state = 'running' AND o.lease_expires_at > {{now}}) AS holds_lease,
        (SELECT COUNT(DISTINCT {_OUTAGE}) {_ATTEMPTS} AND f.node = n.name AND f.created_at > c.sample_at)
            AS own_attempts,
        EXISTS (SELECT 1 FROM tasks t WHERE {EVACUATES_IN_OUTAGE}) AS is_evacuated
    FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.state = 'missing' ORDER BY c.sample_at, n.name
""")
CLUSTER = Sql(f"""
    SELECT (SELECT COUNT(*) FROM nodes WHERE state <> 'deleted') AS nodes,
        (SELECT COUNT(*) FROM (SELECT DISTINCT f.node, {_OUTAGE} AS outage {_ATTEMPTS}) fenced) AS attempts,
        (SELECT MIN(node) FROM fencings
            WHERE state IN ('requested', 'running') AND action <> 'check' AND id <> :own) AS being_fenced
""")
MISSING_AMONG = Sql("SELECT name FROM nodes WHERE name IN :names AND state = 'missing'")
EVACUATING = Sql("SELECT node FROM tasks WHERE state = 'running' AND kind = 'evacuate' ORDER BY node")
HEARD = Sql("UPDATE nodes SET heard_at = {now} WHERE name = :name AND worker IS NOT NULL")
KEEP_REFUSALS = Sql("UPDATE nodes SET fence_refusals = :refusals WHERE id = :node_id")
ANNOUNCE_STOP = Sql("UPDATE nodes SET stopped_at = {now} WHERE name = :name")


def read(db: Database, own_fencing_id: str = "") -> ClusterFacts:
    with db.read() as conn:
        missing = MISSING.all(conn)
        cluster = CLUSTER.one(conn, own=own_fencing_id)
        results = fencings.in_outages(conn) if missing else {}
        in_maintenance = maintenance_nodes.in_maintenance(conn) if missing else set()
    unexpected = [row for row in missing if not row["is_evacuated"] and row["name"] not in in_maintenance]
    outages = [_outage(row, results.get(row["name"], [])) for row in unexpected]
    nodes = cluster["nodes"] - (len(missing) - len(outages))
    being_evacuated = _being_evacuated(db) if outages else None
    return from_row(ClusterFacts, cluster, outages=outages, nodes=nodes, being_evacuated=being_evacuated)


def _being_evacuated(db: Database) -> str | None:
    """An evacuation whose last guests wait for room can take hours, and must not hold up the next one."""
    for node in EVACUATING.scalars(db):
        task = tasks.running(db, TaskKind.EVACUATE, node)
        if task and (task.having(MoveState.PLANNED, MoveState.MOVING) or not task.having(MoveState.WAITING)):
            return task.node
    return None


def _outage(row: Record, results: list[Fencing]) -> Outage:
    refusals = json.loads(row["fence_refusals"] or "{}")
    reported = refusals["reasons"] if refusals.get("sample_at") == row["sample_at"] else []
    return from_row(
        Outage,
        row,
        reported=reported,
        fencings=results,
        has_old_worker=has_old_worker(row),
        silence_metric=samples.silence_metric(row),
    )


def has_old_worker(row: Record) -> bool:
    """`row` has the `WORKER_COLUMNS`."""
    # compat(0.1.0): the report of its workers lacks the key.
    announces_stop = row["announces_stop"] in {"true", 1}  # as MariaDB and SQLite give it
    return not (announces_stop or row["is_simulated"])


def missing_among(db: Database, names: Collection[str]) -> set[str]:
    return set(MISSING_AMONG.scalars(db, names=names))


def record_sign_of_life(db: Database, name: str) -> None:
    db.unit(lambda conn: HEARD.run(conn, name=name))


def record_refusal(conn: Connection, outage: Outage, refusal: FenceRefusal) -> None:
    refusals = {"sample_at": outage.sample_at, "reasons": [*outage.reported, refusal.reason]}
    KEEP_REFUSALS.run(conn, node_id=outage.node_id, refusals=to_json(refusals))
    payload = {"reason": str(refusal.reason), "detail": refusal.detail}
    events.record(conn, "node", outage.name, REFUSED, payload, "warning")


def announce_stop(db: Database, name: str) -> None:
    """The node's next sample ends the effect."""
    db.unit(lambda conn: ANNOUNCE_STOP.run(conn, name=name))
