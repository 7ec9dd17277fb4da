"""The Prometheus scrape has a series for every described metric, summed over all workers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from prometheus_client.parser import text_string_to_metric_families

from fleet.api.metrics import CERTIFICATE_EXPIRY
from fleet.ledger.checks import reconcile_history
from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.ledger.records.access import expiries
from fleet.ledger.records.control_plane import leases
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes.load import NodeLoad
from fleet.services.monitoring.metric_catalogue import GUEST_GAUGES, GUESTS_TRUNCATED, REPLICATION_GAUGES
from fleet.services.monitoring.rule_check import store_count
from tests.support.api.served import As, Served, served_on
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.attempts import settle
from tools.reference.metrics import metric_names

SMALL = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}
ENOUGH = {"limit_cpus": 2, "limit_memory_mb": 1024, "limit_disk_gb": 10, "expires_in_seconds": 3600}
Series = dict[tuple[str, frozenset[tuple[str, str]]], float]


@pytest.fixture(scope="module")
def served(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """A fleet with data for every metric."""
    with served_on(request, tmp_path_factory.mktemp("metrics")) as running:
        yield populated(running)


def populated(served: Served) -> Served:
    served.node(
        "n1", certificate_expiry=2_000_000_000, token_expiry=2_000_000_000, **dict.fromkeys(NodeLoad._fields, 0)
    )
    with served.admin() as admin, served.namespace("tenant") as tenant:
        for body, status in (({**SMALL, "snapshot_every_seconds": 86_400}, 201), ({**SMALL, "cpus": 5000}, 507)):
            assert tenant.post("/instances", body).status_code == status
        assert admin.put("/auth/namespaces/tenant/quota", {"limit_instances": 100}).status_code == 200
        answer = admin.post("/auth/namespaces/tenant/claims", ENOUGH)
        assert answer.status_code == 201, answer.text
    database = Database(served.database_url)
    expiries.record(database, {"db": expiries.Issued(2_000_000_000, 2_100_000_000)})
    database.unit(lambda conn: reconcile_history.record_ended(conn, {"duration_ms": 20, "corrections": 0}))
    store_count(database, leases.acquire(database, "reconciler", "test", 60), ClusterConfig())
    [create] = operations.listing(database, 1)
    assert settle(database, operations.lease(database, create.uuid, "worker", 60))
    with served.admin() as admin:
        assert admin.post(f"/instances/{create.instance_uuid}/snapshots", {}).status_code == 202
    execute(database, "UPDATE disk_snapshots SET state = 'ready', size_bytes = 1024")
    database.close()
    return served


def scrape(caller: As) -> Series:
    answer = caller.get("/metrics")
    assert answer.status_code == 200
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(answer.text)
        for sample in family.samples
    }


def test_every_metric_that_is_described_is_in_scrape(admin: As) -> None:
    absent = {CERTIFICATE_EXPIRY, *(gauge.name for gauge in REPLICATION_GAUGES)}  # no TLS, and one database server
    absent.add("node_storage_pool_offline")  # no node has a further pool
    absent |= {"scheduler_guests_halted", "scheduler_maintenance_trouble", "node_network_broken"}  # no trouble
    absent.add("node_undeletable_leftovers")  # likewise
    absent |= {gauge.name for gauge in (*GUEST_GAUGES, GUESTS_TRUNCATED)}  # only with METRICS_GUESTS_MAX

    assert metric_names() - {name for name, _ in scrape(admin)} == absent


def test_conditions_are_exported_without_a_reconciler(admin: As) -> None:
    exported = {dict(labels)["id"] for name, labels in scrape(admin) if name == "fleet_condition"}

    assert "reconciler_silent" in exported
    assert exported == {condition["id"] for condition in admin.get("/attention").json()["conditions"]}


def test_refusals_and_decisions_are_counted_across_workers(admin: As) -> None:
    before = scrape(admin)
    for _ in range(4):
        assert admin.post("/instances", {**SMALL, "cpus": 5000}).status_code == 507
        assert admin.get("/no-such-path").status_code == 404
    found = scrape(admin)

    def more(name: str, **labels: str) -> float:
        key = (name, frozenset(labels.items()))
        return found[key] - before.get(key, 0)

    assert more("fleet_http_problems_total", code="out_of_capacity") == 4
    assert more("fleet_http_problems_total", code="not_found") == 4
    assert more("fleet_decision_seconds_count", outcome="refused") >= 4
    assert more("fleet_http_request_seconds_count", method="POST", path="/instances", status="507") == 4


def test_claim_metrics_are_labelled_by_namespace(admin: As) -> None:
    found = scrape(admin)
    of_cpus = frozenset({("namespace", "tenant"), ("dimension", "cpus")})

    assert found["scheduler_capacity_claim_limit", of_cpus] == 2
    assert found["scheduler_capacity_claim_used", of_cpus] == 1
    assert 0 < found["scheduler_capacity_claim_expires_seconds", frozenset({("namespace", "tenant")})] <= 3600
