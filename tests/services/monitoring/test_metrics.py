"""Metrics come from the database at scrape time: no stale series, and the same values from every process."""

from __future__ import annotations

import math
import uuid
from collections.abc import Iterator
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families
from sqlalchemy import Connection

from fleet.ledger.checks import event_counts, metrics_queries, reconcile_history, retention
from fleet.ledger.checks.event_counts import EventCounts
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import gauge_columns, node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.cluster_config import load
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.errors import DatabaseUnavailable
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.sample import SampleIn
from fleet.services.monitoring import node_metrics
from fleet.services.monitoring.metric_catalogue import COUNTERS, GAUGES
from fleet.services.monitoring.metrics import Gauges
from tests.support.api.views import scraped
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.rigs.rig import METRICS

N1 = "WHERE node_id = (SELECT id FROM nodes WHERE name = 'n1')"
UNLIMITED = Sql(f"UPDATE scheduler_node_capacity SET limit_cpus = NULL {N1}")
DEMAND = Sql(f"UPDATE scheduler_node_capacity SET expected_demand = 1.2 {N1}")
HOUR_SECONDS = 3600

Series = dict[tuple[str, tuple[tuple[str, str], ...]], float]


@pytest.fixture
def db(db_url: str) -> Iterator[Database]:
    database = Database(db_url)
    for name in ("n1", "n2"):
        node_registry.register(database, NodeIn(name=name, declared={"backend": "simulated"}), by=FLEET)
    publish(database, "n1", "n2")
    yield database
    database.close()


def publish(db: Database, *names: str, healthy: bool = True) -> None:
    batch = [SampleIn(node_name=name, metrics=METRICS, age_seconds=Decimal(30), healthy=healthy) for name in names]
    samples.publish(db, batch, load(db))


def scrape(db: Database, gauges: Gauges | None = None) -> Series:
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for metric in scraped(gauges or Gauges(db))
        for sample in metric.samples
    }


def of_node(series: Series, name: str) -> Series:
    return {key: value for key, value in series.items() if ("node", name) in key[1]}


def record(db: Database, message: str, times: int = 1) -> None:
    for _ in range(times):
        db.unit(lambda conn: events.record(conn, "instance", "i", message, {}, by=FLEET))


class Watched:
    """A connection that records the row count of each result."""

    def __init__(self, conn: Connection) -> None:
        self.dialect = conn.dialect
        self.brought: list[int] = []
        self._conn = conn

    def exec_driver_sql(self, *statement: Any) -> Any:
        answer = self._conn.exec_driver_sql(*statement).freeze()
        self.brought.append(len(answer.data))
        return answer()


def test_node_shows_limit_use_demand_and_age_of_its_sample(db: Database) -> None:
    db.unit(lambda conn: DEMAND.run(conn).rowcount)
    found = scrape(db)
    node = (("node", "n1"),)

    assert found["scheduler_capacity_node_limit", (("dimension", "cpus"), *node)] == 96
    assert found["scheduler_capacity_node_used", (("dimension", "memory_mb"), *node)] == 0
    assert found["scheduler_capacity_node_expected_demand", node] == 1.2
    assert 30 <= found["node_sample_age_seconds", node] < 60
    assert found["node_resource_health", node] == 1
    assert found["node_state", (*node, ("state", "active"))] == 1
    assert found["scheduler_capacity_cluster_total", (("dimension", "cpus"),)] == 192


@pytest.mark.parametrize(("sent", "shown"), [(253_402_300_799, 253_402_300_799), ("soon", None)])
def test_node_shows_the_expiry_of_its_certificates(db: Database, sent: object, shown: int | None) -> None:
    samples.publish(db, [SampleIn(node_name="n1", metrics={**METRICS, "certificate_expiry": sent})], load(db))

    assert scrape(db).get(("node_certificate_expiry_timestamp_seconds", (("node", "n1"),))) == shown


def test_next_scrape_shows_a_new_sample_and_keeps_the_others(db: Database) -> None:
    gauges = Gauges(db)
    for node, kills in (("n2", 1), ("n1", 2), ("n1", 3)):
        samples.publish(db, [SampleIn(node_name=node, metrics={**METRICS, "oom_kills": kills})], load(db))
        found = scrape(db, gauges)

        assert found["node_oom_kills", (("node", node),)] == kills
        assert found["node_oom_kills", (("node", "n2"),)] == 1


def test_missing_limit_is_infinite_not_zero(db: Database) -> None:
    db.unit(lambda conn: UNLIMITED.run(conn).rowcount)

    assert math.isinf(scrape(db)["scheduler_capacity_node_limit", (("dimension", "cpus"), ("node", "n1"))])


def test_node_without_sample_has_no_capacity_series(db: Database) -> None:
    node_registry.register(db, NodeIn(name="new"), by=FLEET)
    names = {name for name, _ in of_node(scrape(db), "new")}

    assert "node_state" in names
    assert not {name for name in names if name.startswith("scheduler_capacity")}
    assert "node_sample_age_seconds" not in names


def test_series_of_removed_node_are_gone_at_next_scrape(db: Database) -> None:
    gauges = Gauges(db)
    assert of_node(scrape(db, gauges), "n2")
    samples.remove_node(db, "n2", by=FLEET)

    assert of_node(scrape(db, gauges), "n2") == {}
    assert of_node(scrape(db, gauges), "n1")


def test_every_process_reports_same_metrics(db: Database) -> None:
    one, other = Gauges(db), Gauges(db)
    scrape(db, one)
    record(db, "instance placed", 3)
    db.unit(lambda conn: reconcile_history.record_ended(conn, {"duration_ms": 20}))
    ages = {"node_sample_age_seconds", "scheduler_capacity_last_success_age_seconds"}

    def steady(series: Series) -> Series:
        return {key: value for key, value in series.items() if key[0] not in ages}

    assert steady(scrape(db, one)) == steady(scrape(db, other))


def test_node_in_error_is_unhealthy(db: Database) -> None:
    publish(db, "n1", healthy=False)

    assert scrape(db)["node_resource_health", (("node", "n1"),)] == 0


@pytest.mark.matrix
@pytest.mark.parametrize("metric", [spec.name for spec in COUNTERS])
def test_each_counter_counts_its_events_and_nothing_twice(db: Database, metric: str) -> None:
    gauges = Gauges(db)
    [message, *_] = next(spec.messages for spec in COUNTERS if spec.name == metric)
    before = scrape(db, gauges)[f"{metric}_total", ()]
    with time_travel.ago(db, HOUR_SECONDS):
        record(db, message, 2)
        assert scrape(db, gauges)[f"{metric}_total", ()] == before + 2
    assert scrape(db, gauges)[f"{metric}_total", ()] == before + 2
    record(db, message)

    assert scrape(db, gauges)[f"{metric}_total", ()] == before + 3
    assert scrape(db)[f"{metric}_total", ()] == before + 3


def test_counters_survive_retention_in_every_process(db: Database) -> None:
    old = Gauges(db)
    with time_travel.ago(db, HOUR_SECONDS):
        for message in ("instance placed", "operation attempt failed", "instance placed"):
            record(db, message)
    before = scrape(db, old)
    record(db, "instance placed")
    lease = leases.acquire(db, "reconciler", "here", 60)
    assert lease is not None
    config = ClusterConfig(events_retention_days=0)
    fleet_setup.tick(db)
    gone = retention.sweep(db, lease, config)["events"]
    record(db, "instance placed")

    young = Gauges(db)
    assert gone >= 4
    for gauges in (old, young, Gauges(db)):
        found = scrape(db, gauges)
        assert found["scheduler_placements_total", ()] == 4
        assert found["scheduler_operation_failures_total", ()] == 1
    assert before["scheduler_placements_total", ()] == 2


def test_scrape_shows_exactly_described_metrics(db: Database) -> None:
    described = [one.name for one in GAUGES] + [one.name for one in COUNTERS]

    assert sorted(metric.name for metric in scraped(Gauges(db))) == sorted(described)


def test_event_on_two_timelines_counts_once_even_after_retention(db: Database) -> None:
    message = "placement admitted over namespace capacity claim"
    for object_type in ("instance", "namespace"):
        db.unit(lambda conn, of=object_type: events.record(conn, of, "x", message, {}, by=FLEET))  # type: ignore[misc]
    before = scrape(db)["scheduler_capacity_claim_overages_total", ()]
    lease = leases.acquire(db, "reconciler", "here", 60)
    assert lease is not None
    fleet_setup.tick(db)
    assert retention.sweep(db, lease, ClusterConfig(events_retention_days=0))["events"] >= 2

    assert before == scrape(db)["scheduler_capacity_claim_overages_total", ()] == 1


def test_claim_shows_its_limit_use_and_end_while_it_is_active(db: Database) -> None:
    fleet_setup.claim(db, limit=(4, 64, 8), seconds=3600)
    found = scrape(db)
    cpus = (("dimension", "cpus"), ("namespace", fleet_setup.NAMESPACE))

    assert found["scheduler_capacity_claims", ()] == 1
    assert (found["scheduler_capacity_claim_limit", cpus], found["scheduler_capacity_claim_used", cpus]) == (4, 0)
    assert 3500 < found["scheduler_capacity_claim_expires_seconds", (("namespace", fleet_setup.NAMESPACE),)] <= 3600
    fleet_setup.execute(db, "UPDATE namespace_claims SET coverage_state = 'expired', folded = 1")
    assert not [key for key in scrape(db) if ("namespace", fleet_setup.NAMESPACE) in key[1]]
    assert scrape(db)["scheduler_capacity_claims", ()] == 0


def test_claims_are_bounded_and_exceeded_ones_are_shown(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics_queries, "CLAIMS_SHOWN_MAX", 2)
    for name in ("aa", "bb", "cc", "zz"):
        fleet_setup.claim(db, limit=(4, 64, 8), namespace=name)
    fleet_setup.execute(db, "UPDATE namespace_claims SET used_cpus = 5 WHERE namespace = 'zz'")
    found = scrape(db)

    assert found["scheduler_capacity_claims", ()] == 4
    shown = {dict(labels)["namespace"] for name, labels in found if name == "scheduler_capacity_claim_expires_seconds"}
    assert shown == {"aa", "zz"}


def test_counting_fetches_no_event_rows(db: Database) -> None:
    with time_travel.ago(db, HOUR_SECONDS):
        for message in ("instance placed", "operation attempt failed"):
            record(db, message, 30)
    record(db, "instance placed", 30)

    with db.read() as conn:
        watched = Watched(conn)
        counts = EventCounts().read(watched)  # type: ignore[arg-type]

    assert (counts["instance placed"], counts["operation attempt failed"]) == (60, 30)
    assert len(watched.brought) == 4
    assert sum(watched.brought) < 20


def test_new_process_continues_the_tally_that_the_reconciler_stored_in_steps(
    db: Database, lease: leases.LeaderLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_counts, "IDS_PER_STEP", 4)
    with time_travel.ago(db, HOUR_SECONDS):
        record(db, "instance placed", 10)
    record(db, "instance placed")

    totals = []
    while event_counts.advance_stored(db, lease):
        totals.append(scrape(db)["scheduler_placements_total", ()])
    # Only a process that counts from the start would notice this.
    fleet_setup.execute(db, "UPDATE events SET message = 'other' WHERE at < {now} - 60000000")

    assert len(totals) >= 2
    assert {*totals, scrape(db)["scheduler_placements_total", ()]} == {11}


def test_text_of_the_nodes_equals_that_of_the_prometheus_client(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gauge_columns, "IDS_PER_PAGE", 1)
    db.unit(lambda conn: UNLIMITED.run(conn).rowcount)
    text = b"".join(node_metrics.exposition(db))

    parsed = SimpleNamespace(collect=lambda: text_string_to_metric_families(text.decode()))

    assert generate_latest(parsed) == text
    assert text.count(b"# TYPE") == len(list(parsed.collect()))


def test_instances_are_counted_by_the_state_that_they_show(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    for stored in (
        "state = 'running'",
        "state = 'running', pause_reason = 'io_error'",
        "state = 'stopped', sleeping = 1",
        "state = 'pending', node_id = NULL",
        "state = 'deleted'",
    ):
        instance = fleet_setup.admitted(db, fleet_setup.ask(node_id))
        fleet_setup.execute(db, f"UPDATE instances SET {stored} WHERE uuid = :uuid", uuid=instance)

    found = {labels[0][1]: value for (name, labels), value in scrape(db).items() if name == "scheduler_instances"}

    assert found == {"running": 1, "paused": 1, "sleeping": 1, "pending": 1}


def test_unfinished_operations_show_their_number_age_and_delay(db: Database) -> None:
    with time_travel.ago(db, 90):
        for kind in (OperationKind.CREATE, OperationKind.CREATE, OperationKind.DELETE):
            fleet_setup.planned(db, str(uuid.uuid4()), kind, "i", "ns", 1)
    found = scrape(db)

    assert found["scheduler_operations", (("kind", "create"), ("state", "pending"))] == 2
    assert found["scheduler_operations_oldest_pending_age_seconds", (("kind", "delete"),)] >= 90
    assert found["scheduler_operations_overdue_seconds", (("kind", "create"),)] >= 60


def test_time_of_last_pass_is_exported(db: Database) -> None:
    assert not [name for name, _ in scrape(db) if name.startswith("scheduler_capacity_last_success")]
    db.unit(lambda conn: reconcile_history.record_ended(conn, {"duration_ms": 20}))
    found = scrape(db)

    assert found["scheduler_capacity_last_duration_seconds", ()] == 0.02
    assert ("scheduler_capacity_last_corrections", ()) not in found
    assert 0 <= found["scheduler_capacity_last_success_age_seconds", ()] < 60
    db.unit(lambda conn: reconcile_history.record_ended(conn, {"duration_ms": 20, "corrections": 3}))
    assert scrape(db)["scheduler_capacity_last_corrections", ()] == 3


def test_no_metrics_without_database() -> None:
    with pytest.raises(DatabaseUnavailable):
        Gauges(Database("mysql+pymysql://root@127.0.0.1:1/nothing")).exposition()
