"""Prometheus metrics of the fleet. Each scrape reads the database, so all API processes give the same answer."""

import threading
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, product
from math import inf
from typing import SupportsFloat

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from fleet.ledger.backup import history as backup_history
from fleet.ledger.capacity import failure_reserve
from fleet.ledger.checks import duplicate_addresses, metrics_queries, reconcile_history
from fleet.ledger.checks.event_counts import EventCounts
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import surveys
from fleet.ledger.nodes.gauge_columns import SampleCache
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records.access import expiries
from fleet.ledger.records.control_plane import cluster_config, conditions
from fleet.ledger.records.snapshots import snapshot_hosts, snapshot_schedules, snapshot_usage
from fleet.ledger.records.task_state import tasks
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DIMENSIONS
from fleet.model.conditions.condition import TRAITS, Condition
from fleet.model.tasks.task import TaskKind, TaskState
from fleet.services.disk_snapshots.sharing import SILENT_SECONDS_MAX
from fleet.services.monitoring import guest_troubles, maintenance_troubles, node_metrics, rule_check
from fleet.services.monitoring.guest_metrics import GuestGauges
from fleet.services.monitoring.metric_catalogue import CAPACITY, COUNTERS, GAUGES

TASKS_MAX = 1000
QUOTAS_MAX = 1000
Series = tuple[str, list[str], SupportsFloat | None]
"""Metric name, label values and value. An unknown value (None) is not exported."""


class Gauges:
    """Keep one for each process: it remembers which events it has counted, and which samples it has parsed."""

    def __init__(
        self, database: Database, guests_max: int = 0, find_unstored: Callable[[], Iterable[Condition]] = list
    ) -> None:
        """`find_unstored` returns conditions that the reconciler may not have stored, such as its own silence."""
        self._database = database
        self._find_unstored = find_unstored
        self._guests = GuestGauges(database, guests_max) if guests_max else None
        self._events = EventCounts()
        self._samples = SampleCache(node_metrics.SAMPLED)
        self._lock = threading.Lock()

    def exposition(self) -> list[bytes]:
        """Return all metrics of the fleet in Prometheus's text format, in parts."""
        parts = [*node_metrics.exposition(self._database, self._samples), generate_latest(self)]
        return parts if self._guests is None else [*parts, generate_latest(self._guests)]

    def collect(self) -> list[Metric]:
        """Return the metrics that have no series for each node."""
        gauges = {
            spec.name: GaugeMetricFamily(spec.name, spec.meaning, labels=spec.labels)
            for spec in GAUGES
            if spec not in node_metrics.NODE_GAUGES
        }
        of_conditions = _conditions(self._database, self._find_unstored())
        for name, labels, value in chain(_series(self._database), of_conditions):
            if value is not None:
                gauges[name].add_metric(labels, float(value))
        with self._lock, self._database.read() as conn:
            counts = self._events.read(conn)
        counters = [
            CounterMetricFamily(spec.name, spec.meaning, sum(counts[message] for message in spec.messages))
            for spec in COUNTERS
        ]
        return [*gauges.values(), *counters]


def _series(db: Database) -> Iterator[Series]:
    fleet = metrics_queries.read(db)
    for dimension in CLUSTER_DIMENSIONS:
        for column in ("total", "claimed", "unclaimed_used", "overage"):
            unlimited = column == "total" and fleet.unlimited[dimension]
            value = inf if unlimited else fleet.cluster.get(f"{column}_{dimension}", 0)
            yield f"{CAPACITY}cluster_{column}", [dimension], value
    reserve = failure_reserve.read(db, cluster_config.load(db).node_metrics_max_age_seconds)
    for dimension in DIMENSIONS:
        yield CAPACITY + "cluster_reserve_headroom", [dimension], reserve.headroom.get(dimension, inf)
    yield CAPACITY + "cluster_counted_nodes", [], fleet.cluster.get("counted_nodes", 0)
    yield CAPACITY + "claims", [], fleet.claims_active
    for claim in fleet.claims:
        if claim.seconds_left is not None:
            yield CAPACITY + "claim_expires_seconds", [claim.namespace], claim.seconds_left
        for dimension in claim.limits:
            yield CAPACITY + "claim_limit", [claim.namespace, dimension], claim.limits[dimension]
            yield CAPACITY + "claim_used", [claim.namespace, dimension], claim.used[dimension]
    for state, count in fleet.instances.items():
        yield "scheduler_instances", [state], count
    yield from _quotas(db)
    yield from _troubles(db)
    snapshot_bytes = snapshot_usage.bytes_by_namespace(db)
    for namespace, size_bytes in snapshot_bytes.items():
        yield "scheduler_snapshot_bytes", [namespace], size_bytes
    # From the ledger, so that a store that hangs does not hold up the scrape.
    for host, free_bytes in snapshot_hosts.free_bytes_by_host(db, SILENT_SECONDS_MAX).items():
        yield "scheduler_snapshot_store_free_bytes", [host], free_bytes
        yield "scheduler_snapshot_store_size_bytes", [host], free_bytes + sum(snapshot_bytes.values())
    running = tasks.listing(db, TASKS_MAX, state=TaskState.RUNNING)
    for kind, state in product(map(str, TaskKind), ("waiting", "moving", "done", "failed", "skipped")):
        yield "scheduler_task_moves", [kind, state], sum(task.progress[state] for task in running if task.kind == kind)
    if last := reconcile_history.last(db):
        yield CAPACITY + "last_success_timestamp_seconds", [], last.at_us / 1_000_000
        yield CAPACITY + "last_success_age_seconds", [], last.age_seconds
        yield CAPACITY + "last_duration_seconds", [], last.duration_seconds
        yield CAPACITY + "last_corrections", [], last.corrections
    oldest: dict[str, float] = {}
    for group in fleet.operations:
        yield "scheduler_operations", [group.kind, group.state], group.count
        if group.state != "failed":
            oldest[group.kind] = max(oldest.get(group.kind, 0), group.oldest_seconds)
        if group.state == "pending":
            yield "scheduler_operations_overdue_seconds", [group.kind], max(0, group.overdue_seconds)
    for kind, seconds in oldest.items():
        yield "scheduler_operations_oldest_pending_age_seconds", [kind], seconds


def _quotas(db: Database) -> Iterator[Series]:
    for quota in quota_counters.listing(db, QUOTAS_MAX):
        for dimension, limit in quota.limits.items():
            yield CAPACITY + "quota_limit", [quota.namespace, dimension], limit
            yield CAPACITY + "quota_used", [quota.namespace, dimension], quota.used[dimension]


def _conditions(db: Database, unstored: Iterable[Condition]) -> Iterator[Series]:
    present = conditions.present(db) | {condition.id: condition for condition in unstored}
    muted = conditions.mutes(db) if present else {}
    for condition in present.values():
        has_alert = TRAITS[condition.kind].alert is not None
        is_quiet = condition.is_planned or condition.id in muted
        flags = [str(flag).lower() for flag in (has_alert, is_quiet)]
        yield "fleet_condition", [condition.id, condition.kind, condition.object, condition.severity, *flags], 1


def _troubles(db: Database) -> Iterator[Series]:
    yield "scheduler_broken_constraints", [], rule_check.last_count(db)
    yield "scheduler_duplicate_addresses", [], len(duplicate_addresses.known(db))
    yield "scheduler_nodes_in_question", [], surveys.in_question(db, limit=1).total
    if guests := guest_troubles.stored(db):
        for namespace, count in guests.by_namespace.items():
            yield "scheduler_guests_halted", [namespace], count
    if trouble := maintenance_troubles.find(db):
        yield "scheduler_maintenance_trouble", [trouble.cause], 1
    for namespace, count in snapshot_schedules.overdue(db).items():
        yield "scheduler_snapshots_overdue", [namespace], count
    yield "fleet_backup_age_seconds", [], backup_history.seconds_without_backup(db)
    issued = expiries.issued(db)
    for host, end in expiries.of_hosts(db, issued).items():
        yield "fleet_certificate_expiry_timestamp_seconds", [host], end
    yield "fleet_authority_expiry_timestamp_seconds", [], expiries.first_authority(issued)
