"""What the ledger knows about missing nodes, for the decision to fence one. An outage begins with the last sample."""

import json
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql, from_row, to_json
from fleet.ledger.records import events
from fleet.model.fence_conditions import ClusterFacts, FenceRefusal, Outage

REFUSED: Final = "automatic fencing refused"

# Whether the task `t` has evacuated the node `n` since the last sample in its capacity row `c`.
EVACUATES_IN_OUTAGE: Final = "t.kind = 'evacuate' AND t.node = n.name AND t.created_at > c.sample_at"
_AUTOMATIC = "FROM fencings f WHERE f.requested_by = ''"
_ATTEMPTS = f"SELECT COUNT(*) {_AUTOMATIC} AND f.state <> 'cancelled' AND f.created_at > {{now}} - 3600 * 1000000"
_IN_OUTAGE = "f.node = n.name AND f.created_at > c.sample_at"
MISSING = Sql(f"""
    SELECT n.id AS node_id, n.name, n.scheduling, n.fence_refusals, c.sample_at, {{now}} AS read_at,
        COALESCE(n.stopped_at >= c.sample_at, 0) AS has_announced_stop,
        n.worker IS NULL AND n.backend = 'simulated' AS is_simulated,
        JSON_EXTRACT(n.worker, '$.announces_stop') AS announces_stop,
        EXISTS (SELECT 1 {_AUTOMATIC} AND f.state = 'failed' AND {_IN_OUTAGE}) AS has_failed_fencing,
        ({_ATTEMPTS} AND {_IN_OUTAGE}) AS own_attempts,
        EXISTS (SELECT 1 FROM tasks t WHERE {EVACUATES_IN_OUTAGE}) AS is_evacuated
    FROM nodes n JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.state = 'missing' ORDER BY c.sample_at, n.name
""")
CLUSTER = Sql(f"""
    SELECT (SELECT COUNT(*) FROM nodes WHERE state <> 'deleted') AS nodes, ({_ATTEMPTS}) AS attempts,
        (SELECT MIN(node) FROM fencings
            WHERE state IN ('requested', 'running') AND action = 'off' AND id <> :own) AS being_fenced,
        (SELECT MIN(node) FROM tasks WHERE state = 'running' AND kind = 'evacuate') AS being_evacuated
""")
KEEP_REFUSALS = Sql("UPDATE nodes SET fence_refusals = :refusals WHERE id = :node_id")
ANNOUNCE_STOP = Sql("UPDATE nodes SET stopped_at = {now} WHERE name = :name")


def read(db: Database, own_fencing_id: str = "") -> ClusterFacts:
    with db.read() as conn:
        missing = MISSING.all(conn)
        cluster = CLUSTER.one(conn, own=own_fencing_id)
    outages = [_outage(row) for row in missing if not row["is_evacuated"]]
    evacuated = len(missing) - len(outages)
    return from_row(ClusterFacts, cluster, outages=outages, nodes=cluster["nodes"] - evacuated)


def _outage(row: Record) -> Outage:
    refusals = json.loads(row["fence_refusals"] or "{}")
    reported = refusals["reasons"] if refusals.get("sample_at") == row["sample_at"] else []
    # compat(0.1.0): the report of its workers lacks the key.
    announces_stop = row["announces_stop"] in {"true", 1}  # as MariaDB and SQLite give it
    return from_row(Outage, row, reported=reported, has_old_worker=not (announces_stop or row["is_simulated"]))


def record_refusal(conn: Connection, outage: Outage, refusal: FenceRefusal) -> None:
    refusals = {"sample_at": outage.sample_at, "reasons": [*outage.reported, refusal.reason]}
    KEEP_REFUSALS.run(conn, node_id=outage.node_id, refusals=to_json(refusals))
    payload = {"reason": str(refusal.reason), "detail": refusal.detail}
    events.record(conn, "node", outage.name, REFUSED, payload, "warning")


def announce_stop(db: Database, name: str) -> None:
    """The node's next sample ends the effect."""
    db.unit(lambda conn: ANNOUNCE_STOP.run(conn, name=name))
