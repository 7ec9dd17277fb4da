"""The reads behind the metrics of the whole cluster."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger.capacity.cluster import by_dimension, headroom
from fleet.ledger.claims import resource_limits
from fleet.ledger.claims.claim_views import NEVER_US
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql, each, from_row
from fleet.ledger.records.instance_queries.instance_states import ALL_PAUSED, ALL_SLEEPING, LIVE, POWER_STATES
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS

CLAIMS_SHOWN_MAX = 1000

CLUSTER = Sql("SELECT * FROM cluster_capacity WHERE id = 1")
OPERATIONS = Sql("""
    SELECT kind, state, COUNT(*) AS count, MAX({now} - created_at) / 1e6 AS oldest_seconds,
        MAX({now} - next_attempt_at) / 1e6 AS overdue_seconds
    FROM operations WHERE state IN ('pending', 'running', 'failed') GROUP BY kind, state
""")
# Each part reads one index, or few rows. A GROUP BY would compare the state of each row once more.
_IN_STATE = "SELECT '#' AS state, COUNT(*) AS count FROM instances FORCE INDEX (ix_instances_state_created_at)"
INSTANCES = Sql(f"""
    {each(_IN_STATE + " WHERE state = '#'", sorted(LIVE), " UNION ALL ")}
    UNION ALL SELECT 'sleeping', COUNT(*) {ALL_SLEEPING}
    UNION ALL SELECT 'paused', COUNT(*) {ALL_PAUSED}
""")
CLAIMS = Sql(f"""
    SELECT k.*, (NULLIF(expires_at, {NEVER_US}) - {{now}}) / 1e6 AS seconds_left
    FROM namespace_claims k WHERE coverage_state = 'active'
    ORDER BY (used_cpus + exclusive_cpus > limit_cpus OR used_memory_mb + exclusive_memory_mb > limit_memory_mb
        OR used_disk_gb > limit_disk_gb) DESC, namespace LIMIT :limit
""")
CLAIMS_ACTIVE = Sql("SELECT COUNT(*) FROM namespace_claims WHERE coverage_state = 'active'")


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
            cluster={name: cluster[name] for name in cluster if not name.startswith(("id", "unlimited", "updated"))},
            unlimited={name: bool(cluster.get(f"unlimited_{name}")) for name in CLUSTER_DIMENSIONS},
            operations=OPERATIONS.load(OperationFigures, conn),
            instances=_instances_by_state(conn),
            claims=[_claim_figures(conn, row) for row in CLAIMS.all(conn, limit=CLAIMS_SHOWN_MAX)],
            claims_active=CLAIMS_ACTIVE.scalar(conn),
        )


def _claim_figures(conn: Connection, row: Record) -> ClaimFigures:
    limits = resource_limits.limits_of(row)
    used = resource_limits.use(conn, row["namespace"], limits)
    return from_row(ClaimFigures, row, limits=by_dimension(row, "limit") | limits, used={**headroom(row).used, **used})


def _instances_by_state(conn: Connection) -> Mapping[str, int]:
    counts = Counter({row["state"]: int(row["count"]) for row in INSTANCES.all(conn)})
    for shown, power_state in POWER_STATES.items():
        counts[power_state] -= counts[shown]
    return {str(state): count for state, count in counts.items() if count}
