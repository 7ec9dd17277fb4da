"""The reads behind the metrics. Counters come from the events, so they survive restarts and agree across processes."""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal

from sqlalchemy import Connection

from fleet.ledger.capacity.cluster import by_dimension, headroom
from fleet.ledger.capacity.payer import OVER_CLAIM
from fleet.ledger.checks.observed_domains import DESPITE_GUARD
from fleet.ledger.claims.claim_views import NEVER_US
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql, each, from_row
from fleet.ledger.nodes import node_rows
from fleet.ledger.records.instances import SHOWN_STATE
from fleet.model import capacity
from fleet.model.figures import whole_or_none
from fleet.model.resources import CLUSTER_DIMENSIONS

CLAIMS_SHOWN_MAX = 1000
SETTLED_SECONDS = 30  # ids are assigned before the commit, so newer events are counted again each time

NODES = Sql(f"""
    SELECT n.name, n.state, n.scheduling, n.domain_differences, n.ranks_last_until > {{now}} AS failing,
        JSON_EXTRACT(n.worker, '$.emulated') AS emulated,
        {node_rows.COUNTERS}, c.cpu_load_1, c.cpu_schedulable, ({{now}} - c.sample_at) / 1e6 AS sample_age_seconds,
        m.memory_available, JSON_EXTRACT(m.metrics, '$.memory_reserved_mb') AS memory_reserved_mb
    FROM {node_rows.TABLES} WHERE n.state <> 'deleted' ORDER BY n.name
""")
CLUSTER = Sql("SELECT * FROM cluster_capacity WHERE id = 1")
OPERATIONS = Sql("""
    SELECT kind, state, COUNT(*) AS count, MAX({now} - created_at) / 1e6 AS oldest_seconds,
        MAX({now} - next_attempt_at) / 1e6 AS overdue_seconds
    FROM operations WHERE state IN ('pending', 'running', 'failed') GROUP BY kind, state
""")
INSTANCES = Sql(
    f"SELECT {SHOWN_STATE} AS shown, COUNT(*) AS count FROM instances i WHERE i.state <> 'deleted' GROUP BY 1"
)
CLAIMS = Sql(f"""
    SELECT k.*, (NULLIF(expires_at, {NEVER_US}) - {{now}}) / 1e6 AS seconds_left
    FROM namespace_claims k WHERE coverage_state = 'active'
    ORDER BY ({each("used_# > limit_#", joiner=" OR ")}) DESC, namespace LIMIT :limit
""")
CLAIMS_ACTIVE = Sql("SELECT COUNT(*) FROM namespace_claims WHERE coverage_state = 'active'")
EVENT_IDS = Sql("""
    SELECT (SELECT MIN(id) FROM events) AS oldest, (SELECT MAX(id) FROM events) AS newest,
        COALESCE((SELECT id FROM events WHERE at < {now} - :settled_us ORDER BY id DESC LIMIT 1), 0) AS settled
""")
# Two messages are written to two timelines, and count only on the instance's.
COUNT_EVENTS = f"""SELECT message, COUNT(*) AS events FROM events
    WHERE (object_type = 'instance' OR message NOT IN ('{OVER_CLAIM}', '{DESPITE_GUARD}'))"""
NEW_EVENTS = Sql(f"{COUNT_EVENTS} AND id > :after [AND id <= :up_to] GROUP BY message")
# One statement, so that an event which retention deletes meanwhile counts exactly once.
ALL_EVENTS = Sql(f"""
    {COUNT_EVENTS} AND id <= :up_to GROUP BY message UNION ALL SELECT message, events FROM forgotten_events
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFigures:
    name: str
    state: str
    scheduling: str
    failing: bool
    emulated: bool
    limits: Mapping[str, int | None] | None  # None before the first sample
    used: Mapping[str, int]
    expected_demand: Decimal | None
    cpu_load_1: Decimal | None
    cpu_schedulable: int | None
    counted: bool
    domain_differences: int
    sample_age_seconds: float | None
    sleepy_memory_mb: int | None
    wake_risk_mb: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationFigures:
    kind: str
    state: str
    count: int
    oldest_seconds: float
    overdue_seconds: float  # negative if none is due yet


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimFigures:
    namespace: str
    limits: Mapping[str, int]
    used: Mapping[str, int]
    seconds_left: float | None  # negative between expiry and fold; None: it never expires


@dataclass(frozen=True, slots=True, kw_only=True)
class Figures:
    nodes: Sequence[NodeFigures]
    cluster: Mapping[str, int]
    unlimited: Mapping[str, bool]
    operations: Sequence[OperationFigures]
    instances: Mapping[str, int]
    claims: Sequence[ClaimFigures]  # at most `CLAIMS_SHOWN_MAX`, exceeded ones first
    claims_active: int


def read(db: Database) -> Figures:
    with db.read() as conn:
        cluster = CLUSTER.first(conn) or {}
        return Figures(
            nodes=[_node(row) for row in NODES.all(conn)],
            cluster={name: cluster[name] for name in cluster if not name.startswith(("id", "unlimited", "updated"))},
            unlimited={name: bool(cluster.get(f"unlimited_{name}")) for name in CLUSTER_DIMENSIONS},
            operations=OPERATIONS.load(OperationFigures, conn),
            instances={row["shown"]: row["count"] for row in INSTANCES.all(conn)},
            claims=[
                from_row(ClaimFigures, row, limits=by_dimension(row, "limit"), used=by_dimension(row, "used"))
                for row in CLAIMS.all(conn, limit=CLAIMS_SHOWN_MAX)
            ],
            claims_active=CLAIMS_ACTIVE.scalar(conn),
        )


def _node(row: Record) -> NodeFigures:
    row = {**row, "domain_differences": len(json.loads(row["domain_differences"] or "{}"))}
    row["emulated"] = row["emulated"] in {"true", 1}  # as MariaDB and SQLite return it
    if not row["sized"]:
        return from_row(NodeFigures, row, limits=None, used={}, wake_risk_mb=None)
    reserved = row["memory_reserved_mb"]
    counters = headroom(row)
    reserved_mb = None if reserved in {None, "null"} else whole_or_none(float(reserved))
    risk = capacity.wake_risk_mb(row["sleepy_memory_mb"], row["memory_available"], reserved_mb)
    return from_row(NodeFigures, row, limits=counters.limit, used=counters.used, wake_risk_mb=risk)


class EventCounts:
    """How often each message was ever recorded. Later reads count only new events, unless retention deleted some."""

    def __init__(self) -> None:
        self._settled: Counter[str] = Counter()
        self._after = -1

    def read(self, conn: Connection) -> Mapping[str, int]:
        def count(statement: Sql, up_to: int | None) -> Counter[str]:
            counts = Counter[str]()
            for row in statement.run(conn, after=self._after, up_to=up_to):
                counts[row.message] += int(row.events)
            return counts

        oldest, newest, settled = EVENT_IDS.one(conn, settled_us=SETTLED_SECONDS * 1_000_000).values()
        if oldest is None or not oldest <= self._after <= newest:
            self._settled = count(ALL_EVENTS, settled)
            self._after = settled
        elif settled > self._after:
            self._settled = self._settled + count(NEW_EVENTS, settled)
            self._after = settled
        return self._settled + count(NEW_EVENTS, None)
