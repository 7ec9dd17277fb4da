"""Each node's load over the last day, as means over ten minutes.

The table is a ring buffer: a bucket overwrites the one that is a day older, so the table needs no retention.
"""

from collections.abc import Collection
from typing import NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Sql, each
from fleet.model.nodes.sample import IDLE_PAGES_MB

KEPT_SECONDS = 86_400
BUCKET_SECONDS = 600
READING_SECONDS = 60

_MEAN = "COALESCE((l.# * l.readings + m.#) / (l.readings + 1), m.#, l.#)"
_IDLE_PAGES = f"COALESCE(NULLIF(JSON_EXTRACT(metrics, '$.{IDLE_PAGES_MB}'), 'null'), 0)"
# Under READ COMMITTED the SELECT takes no locks, so it neither waits for a sample nor delays one.
RECORD = Sql(f"""
    REPLACE INTO node_load (slot, node_id, began_at, readings, cpu, memory)
    SELECT :slot, m.node_id, :began_at, COALESCE(l.readings, 0) + 1, {each(_MEAN, ("cpu", "memory"))}
    FROM (
        SELECT node_id, 1.0 * cpu_load_1 / NULLIF(cpu_schedulable, 0) AS cpu,
            {{greatest}}(0.0, 1 - 1.0 * (memory_available + {_IDLE_PAGES}) / NULLIF(memory_max, 0)) AS memory
        FROM node_metrics WHERE sample_at > {{now}} - :age_us
    ) m LEFT JOIN node_load l ON l.slot = :slot AND l.node_id = m.node_id AND l.began_at = :began_at
""")
NODES = Sql("""
    SELECT id, name FROM nodes WHERE state <> 'deleted' AND name > :after [AND name IN :names]
    ORDER BY name LIMIT :limit
""")
POINTS = Sql("""
    SELECT node_id, began_at, cpu, memory FROM node_load
    WHERE node_id IN :nodes AND began_at > {now} - :age_us ORDER BY began_at
""")


class Point(NamedTuple):
    at_us: int  # when the bucket began
    cpu: float | None
    memory: float | None


class History(NamedTuple):
    node: str
    points: list[Point]


def record(db: Database, sample_age_max_seconds: int) -> None:
    """Add the latest sample of each node to the current bucket. A node with a stale sample gets a gap."""
    bucket = NOW.scalar(db) // (BUCKET_SECONDS * 1_000_000)
    values = {"slot": bucket % (KEPT_SECONDS // BUCKET_SECONDS), "began_at": bucket * BUCKET_SECONDS * 1_000_000}
    db.unit(lambda conn: RECORD.run(conn, values, age_us=sample_age_max_seconds * 1_000_000))


def listing(
    db: Database, seconds: int, limit: int, after: str = "", names: Collection[str] | None = None
) -> list[History]:
    """Return nodes by name, each with the buckets that began in the last `seconds`."""
    nodes = {row["id"]: History(row["name"], []) for row in NODES.all(db, after=after, names=names, limit=limit)}
    for row in POINTS.all(db, nodes=nodes, age_us=seconds * 1_000_000):
        cpu, memory = (None if row[name] is None else round(float(row[name]), 3) for name in ("cpu", "memory"))
        nodes[row["node_id"]].points.append(Point(row["began_at"], cpu, memory))
    return list(nodes.values())
