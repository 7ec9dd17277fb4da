"""Prometheus metrics of the fleet. Each scrape reads the database, so all API processes give the same answer."""

import threading
import time
from collections.abc import Iterator
from itertools import product
from math import inf
from typing import SupportsFloat

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from fleet.ledger.capacity import failure_reserve
from fleet.ledger.checks import metrics_queries, reconcile_history
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import fencings
from fleet.ledger.records import cluster_config, disk_snapshots, snapshot_schedules, tasks
from fleet.model.node import NodeState, Scheduling
from fleet.model.resources import CLUSTER_DIMENSIONS, DIMENSIONS
from fleet.model.task import TaskKind, TaskState
from fleet.services.monitoring.metric_catalogue import CAPACITY, COUNTERS, GAUGES
from fleet.services.monitoring.rule_check import broken_constraints

TASKS_MAX = 1000
SLOW_CHECK_SECONDS = 0.5
CHECK_TIME_SHARE = 0.01  # a slow check of all constraints is repeated so rarely that it takes this share of the time
Series = tuple[str, list[str], SupportsFloat | None]
"""Metric name, label values and value. An unknown value (None) is not exported."""


class Gauges:
    """Keep one for each process: it remembers which events it has counted."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._events = metrics_queries.EventCounts()
        self._lock = threading.Lock()
        self._broken_constraints = 0
        self._check_at = float("-inf")

    def metrics(self) -> list[Metric]:
        gauges = {spec.name: GaugeMetricFamily(spec.name, spec.meaning, labels=spec.labels) for spec in GAUGES}
        for name, labels, value in _series(self._database):
            if value is not None:
                gauges[name].add_metric(labels, float(value))
        gauges["scheduler_broken_constraints"].add_metric([], self._count_broken_constraints())
        with self._lock, self._database.read() as conn:
            counts = self._events.read(conn)
        counters = [
            CounterMetricFamily(spec.name, spec.meaning, sum(counts.get(message, 0) for message in spec.messages))
            for spec in COUNTERS
        ]
        return [*gauges.values(), *counters]

    def _count_broken_constraints(self) -> int:
        with self._lock:
            began = time.monotonic()
            if began >= self._check_at:
                self._broken_constraints = len(broken_constraints(self._database, cluster_config.load(self._database)))
                seconds = time.monotonic() - began
                if seconds > SLOW_CHECK_SECONDS:
                    self._check_at = began + seconds / CHECK_TIME_SHARE
            return self._broken_constraints


def _series(db: Database) -> Iterator[Series]:
    fleet = metrics_queries.read(db)
    not_fenced = set(fencings.failed_nodes(db))
    for node in fleet.nodes:
        yield from _node_series(node)
        yield "node_fencing_failed", [node.name], node.name in not_fenced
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
        for dimension in CLUSTER_DIMENSIONS:
            yield CAPACITY + "claim_limit", [claim.namespace, dimension], claim.limits[dimension]
            yield CAPACITY + "claim_used", [claim.namespace, dimension], claim.used[dimension]
    for state, count in fleet.instances.items():
        yield "scheduler_instances", [state], count
    for namespace, count in snapshot_schedules.overdue(db).items():
        yield "scheduler_snapshots_overdue", [namespace], count
    for namespace, size_bytes in disk_snapshots.bytes_by_namespace(db).items():
        yield "scheduler_snapshot_bytes", [namespace], size_bytes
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


def _node_series(node: metrics_queries.NodeFigures) -> Iterator[Series]:
    yield "node_resource_health", [node.name], node.state != NodeState.ERROR
    yield "node_failing", [node.name], node.failing
    yield "node_emulated", [node.name], node.emulated
    for state in NodeState:
        if state is not NodeState.DELETED:
            yield "node_state", [node.name, str(state)], node.state == state
    for scheduling in Scheduling:
        yield "node_scheduling", [node.name, str(scheduling)], node.scheduling == scheduling
    if node.limits is None:
        return
    for dimension, limit in node.limits.items():
        yield CAPACITY + "node_limit", [node.name, dimension], inf if limit is None else limit
        yield CAPACITY + "node_used", [node.name, dimension], node.used[dimension]
    for name in ("counted", "expected_demand", "cpu_load_1", "cpu_schedulable"):
        yield f"{CAPACITY}node_{name}", [node.name], getattr(node, name)
    for name in ("sleepy_memory_mb", "wake_risk_mb", "sample_age_seconds", "domain_differences"):
        yield f"node_{name}", [node.name], getattr(node, name)
