"""The reconciler's pass: finds counters that differ from the charges, and corrects them row by row.

A pass never writes a sum that it read earlier. Each correction checks the lease, locks the row and sums again. Every
writer of those charges needs the same lock, so that sum is exact.
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from sqlalchemy import Connection

from fleet.ledger.capacity import release, storages, totals
from fleet.ledger.checks import demand, expected_holdings, expected_totals, gpu_memory
from fleet.ledger.checks.expected_totals import CLUSTER_COLUMNS, NODE_COLUMNS, Figures, wrong
from fleet.ledger.claims import claim_charges, rehome
from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import Stuck, work_on_each
from fleet.ledger.db.statements import Record, Source, Sql, amounts_of, each
from fleet.ledger.nodes import node_rows
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS
from fleet.model.capacity.supply import NO_NODE
from fleet.model.config.cluster_config import ClusterConfig

R = TypeVar("R")
CORRECTED = "capacity counter corrected"

SET_NODE = node_rows.update_of(NODE_COLUMNS)
SET_COUNTED = node_rows.update_of(["counted"])
SET_CLUSTER = Sql(f"UPDATE cluster_capacity SET {each('# = :#', CLUSTER_COLUMNS)}, updated_at = {{now}} WHERE id = 1")
COUNTING = Sql("""
    SELECT c.node_id, c.counted, c.state, {now} - c.sample_at AS age_us, m.is_hypervisor
    FROM scheduler_node_capacity c LEFT JOIN node_metrics m ON m.node_id = c.node_id
    [WHERE c.node_id = :node_id] ORDER BY c.node_id
""")


@dataclass(frozen=True, slots=True)
class Correction:
    row: str
    figure: str
    old: int
    new: int
    name: str = ""  # the object whose timeline has the event

    @property
    def difference(self) -> int:
        return self.new - self.old


@dataclass(frozen=True, slots=True)
class PassReport:
    nodes: int
    corrections: tuple[Correction, ...]
    claims_expired: int
    charges_rehomed: int
    demand_refreshed: int
    seconds: float
    nodes_added: int = 0  # to the cluster's totals
    nodes_removed: int = 0
    stuck: tuple[Stuck[str], ...] = ()  # locked or invalid rows, which the next pass tries again


def drift(report: PassReport) -> dict[str, dict[str, int]]:
    """Return what the pass added to the `used_*` counters, by node name."""
    zero = {f"delta_used_{name}": 0 for name in CLUSTER_DIMENSIONS}
    nodes: dict[str, dict[str, int]] = {}
    for correction in report.corrections:
        if correction.row.startswith("node ") and (key := f"delta_{correction.figure}") in zero:
            nodes.setdefault(correction.name, dict(zero))[key] += correction.difference
    return nodes


def needs_pass(db: Database) -> bool:
    """Whether the cluster's totals no longer match the nodes, so that a pass is due at once."""
    return bool(wrong(expected_totals.totals(db)) or _miscounted(db))


def reconcile(
    db: Database,
    lease: leases.LeaderLease,
    config: ClusterConfig,
    *,
    elapsed: Callable[[], float] = time.monotonic,
    between: Callable[[], None] = lambda: None,
) -> PassReport:
    """Run one pass, or stop with `LeaseLost`. Tests use `between`, which is called between finding and fixing."""
    start = elapsed()
    stuck = list[Stuck[str]]()
    under_lease: Callable[..., Any] = partial(leases.under_lease, db, lease)

    def for_each(kind: str, keys: Iterable[Any], work: Callable[[Any], R]) -> list[R]:
        results, failed = work_on_each(keys, work)
        stuck.extend(Stuck(f"{kind} {key}", error) for key, error in failed)
        return results

    expired = claim_charges.EXPIRED.scalars(db, namespace=None)
    folded = for_each("claim", expired, partial(under_lease, claim_charges.fold_expired))
    namespaces = {row["uuid"]: row["namespace"] for row in rehome.CLAIMS.all(db)}
    rehomed = for_each("claim", namespaces, lambda uuid: rehome.rehome(db, lease, uuid, namespaces[uuid]))
    for_each("instance", gpu_memory.uncounted(db), partial(gpu_memory.count, db))
    recounted = for_each("node", _miscounted(db), partial(under_lease, _recount))
    with db.read() as conn:
        nodes = expected_totals.nodes(conn)
        counters = expected_holdings.differences(conn)
        quotas = quota_counters.figures(conn)
        repairs: list[tuple[str, Callable[..., Figures], list[Any]]] = [
            ("node", _fix_node, [node_id for node_id, figures in nodes.items() if wrong(figures)]),
            ("quota", quota_counters.recount, [name for name, figures in quotas.items() if wrong(figures)]),
            ("claim", _fix_claim, [uuid for uuid, figures in expected_totals.claims(conn).items() if wrong(figures)]),
            ("node", expected_holdings.repair_node, sorted({key.node_id for key in counters} - {NO_NODE})),
            ("shared", expected_holdings.repair_shared, [key.name for key in counters if key.node_id == NO_NODE]),
            ("storage", storages.recount, [name for name, figures in storages.figures(conn).items() if wrong(figures)]),
        ]
    between()
    fixed = [
        found
        for kind, fix, keys in repairs
        for found in for_each(kind, keys, partial(under_lease, _correct, fix, kind))
    ]
    if wrong(expected_totals.cluster(db)):
        fixed.append(under_lease(_correct, _fix_cluster, "cluster", ""))
    return PassReport(
        nodes=len(nodes),
        corrections=tuple(correction for corrections in fixed for correction in corrections),
        claims_expired=sum(folded),
        charges_rehomed=sum(rehomed),
        demand_refreshed=demand.refresh(db, lease, config),
        seconds=elapsed() - start,
        nodes_added=recounted.count(True),
        nodes_removed=recounted.count(False),
        stuck=tuple(stuck),
    )


def _correct(conn: Connection, fix: Callable[[Connection, Any], Figures], kind: str, key: Any) -> list[Correction]:
    """Fix one row, and record an event for each figure that changed."""
    row = f"{kind} {key}".strip()
    timeline = ("cluster", "cluster")
    corrections = []
    if kind == "node":
        timeline = (kind, node_rows.name_of(conn, key) or str(key))
    elif kind == "claim":
        timeline = (kind, key)
    elif kind == "quota":
        timeline = ("namespace", key)
    for figure, (old, new) in wrong(fix(conn, key)).items():
        corrections.append(Correction(row, figure, old, new, timeline[1]))
        payload = {"row": row, "figure": figure, "old": old, "new": new, "difference": new - old}
        events.record(conn, *timeline, CORRECTED, payload, "warning", by=FLEET)
    return corrections


def _fix_node(conn: Connection, node_id: int) -> Figures:
    if (row := node_rows.lock(conn, node_id)) is None:
        return {}
    figures = expected_totals.nodes(conn, node_id)[node_id]
    SET_NODE.run(conn, _expected(figures), node_id=node_id)
    totals.update(conn, row, {**row, **_expected(figures)})
    return figures


def _fix_claim(conn: Connection, uuid: str) -> Figures:
    if (row := claim_charges.LOCK.first(conn, uuid=uuid)) is None:
        return {}
    figures = expected_totals.claims(conn, uuid)[uuid]
    missing = {name: expected - stored for name, (stored, expected) in figures.items()}
    claim_charges.adjust(conn, row, amounts_of(missing, "used_"), amounts_of(missing, "exclusive_"))
    return figures


def _fix_cluster(conn: Connection, _key: str) -> Figures:
    release.LOCK_CLUSTER.first(conn)
    figures = expected_totals.cluster(conn)
    SET_CLUSTER.run(conn, _expected(figures))
    return figures


def _expected(figures: Figures) -> Record:
    return {name: expected for name, (_, expected) in figures.items()}


def _miscounted(source: Source, node_id: int | None = None) -> list[int]:
    """Return the nodes whose `counted` flag is wrong, usually because their sample has become too old."""
    return [
        row["node_id"]
        for row in COUNTING.all(source, node_id=node_id)
        if row["counted"] != totals.counts(row["state"], row["age_us"], is_hypervisor=row["is_hypervisor"])
    ]


def _recount(conn: Connection, node_id: int) -> bool | None:
    """Correct the `counted` flag and return it. None: it is right by now."""
    row = node_rows.lock(conn, node_id)
    if row is None or not _miscounted(conn, node_id):
        return None
    counted = not row["counted"]
    SET_COUNTED.run(conn, node_id=node_id, counted=counted)
    payload = {"counted": counted, "sample_age_seconds": round(row["age_us"] / 1_000_000)}
    events.record(conn, "node", row["name"] or str(node_id), "node capacity counted changed", payload, by=FLEET)
    totals.update(conn, row, {**row, "counted": counted})
    return counted
