"""How the database grows: bytes of InnoDB's pages, with indexes and the free space in them, for each thing stored."""

import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing

from fleet.ledger.checks import retention
from fleet.ledger.nodes import load_history
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.history.usage import USAGE_SECONDS
from fleet.model.config.cluster_config import ClusterConfig
from fleet.services.runtime.reconciler import RETENTION_BACKLOG_SECONDS
from tests.benchmarks.figures import Figure
from tests.benchmarks.peer import FLEET, PEER, against_peer, sites_with_fleets
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.programs.releases import Release
from tests.support.scale import large_fleet
from tests.support.scale.production_site import ProductionSite, production_site

NODES = 1000
GUESTS = 20
USAGE_GUESTS = 10_000
LARGEST_FLEET_GUESTS = 200_000
SWEEPS = 3
LOAD_BUCKETS = load_history.KEPT_SECONDS // load_history.BUCKET_SECONDS
SIZES = """
    SELECT table_name AS name, data_length + index_length AS bytes FROM information_schema.tables
    WHERE table_schema = DATABASE()
"""
LOAD = f"""
    INSERT INTO node_load (slot, node_id, began_at, readings, cpu, memory)
    SELECT seq, id, {{now}}, 10, 0.5, 0.5 FROM seq_1_to_{LOAD_BUCKETS} JOIN nodes ORDER BY seq, id
"""
HOUR_OF_USAGE = f"""
    INSERT INTO events (object_type, object_id, at, level, message, payload)
    SELECT 'instance', instance_uuid, {{now}}, 'info', 'usage', :payload FROM charges ORDER BY id LIMIT {USAGE_GUESTS}
"""
USAGE_PAYLOAD = '{"rss kb":3145728,"actual kb":4194304}'
# The fleet is copied from a node whose guests are too young to have rates.
GUEST_LOADS = """
    UPDATE node_metrics m SET guest_loads = (
        SELECT JSON_OBJECTAGG(instance_uuid, JSON_ARRAY(0.213, 0.004, 3481, 31042, 204811, 50233, 49120))
        FROM charges c WHERE c.node_id = m.node_id)
"""
BASES = "SELECT LENGTH(body) AS bytes FROM decision_bases ORDER BY created_at DESC LIMIT 1"


def measure() -> list[Figure]:
    with production_site() as site:
        empty = _sizes(site)
        large_fleet.build(site, NODES, guests=0)
        execute(site.database, LOAD)
        bare = _sizes(site)
    with production_site() as site:
        large_fleet.build(site, NODES, GUESTS)
        running = _sizes(site)
        for _ in range(24):
            execute(site.database, HOUR_OF_USAGE, payload=USAGE_PAYLOAD)
        after_a_day = _sizes(site)
        base_bytes = _base_bytes(site)
        usage_rate = _retention_rate(site, ClusterConfig(usage_retention_days=1), 2, "checked_for_usage")
    with production_site() as site:
        large_fleet.build(site, NODES, GUESTS, deleted=True)
        deleted = _sizes(site)
        operations_rate = _retention_rate(site, ClusterConfig(), 100, "operations")
    return [
        _figure("a node, with its day of load", bare - empty, NODES),
        _figure("a running instance, with its create", running - bare, NODES * GUESTS),
        _figure("a create and its delete", deleted - bare, NODES * GUESTS),
        _figure("a guest's usage events of a day", after_a_day - running, USAGE_GUESTS),
        Figure(name=f"database: a stored view of {NODES:,} equal nodes", value=base_bytes, unit="B"),
        Figure(name="retention of usage events", value=usage_rate, unit="/s"),
        Figure(
            name=f"retention of usage events / those that {LARGEST_FLEET_GUESTS:,} guests write meanwhile",
            value=usage_rate / (LARGEST_FLEET_GUESTS / USAGE_SECONDS),
            unit="",
            at_least=1,
        ),
        Figure(name="retention of operations, with their events and decisions", value=operations_rate, unit="/s"),
    ]


def of_idle_fleet(releases: Sequence[Release]) -> list[Figure]:
    """Usage events are left out: both releases write the same, which would only bring the ratio closer to 1."""
    sizes = {}
    with sites_with_fleets(releases, NODES, backend="libvirt") as fleets:
        for site, _ in fleets:
            name = site.release.name
            execute(site.database, LOAD)
            execute(site.database, GUEST_LOADS)
            sizes[name] = _figure(f"an idle node with {GUESTS} guests: {name}", _sizes(site), NODES)
    figures = list(sizes.values())
    if PEER in sizes:
        figures.append(against_peer("database of an idle fleet", sizes[FLEET], sizes[PEER]))
    return figures


def _sizes(site: ProductionSite) -> Counter[str]:
    with site.database.read() as conn:
        tables = [row["name"] for row in rows(site.database, SIZES)]
        conn.exec_driver_sql(f"ANALYZE TABLE {', '.join(tables)}")  # the sizes are those of the last analysis
    return Counter({row["name"]: int(row["bytes"]) for row in rows(site.database, SIZES)})


def _base_bytes(site: ProductionSite) -> int:
    site.start_api()
    with closing(site.client()) as admin:
        admin.request("POST", "/instances", large_fleet.GUEST)
    return int(rows(site.database, BASES)[0]["bytes"])


def _retention_rate(site: ProductionSite, config: ClusterConfig, days_later: int, kind: str) -> float:
    """Return the rows of one kind that a backlog loses in a second, with the reconciler's pauses added."""
    db = site.database
    with time_travel.ago(db, -days_later * retention.DAY_SECONDS):
        lease = leases.acquire(db, "reconciler", "bench", 600)
        began = time.monotonic()
        count = sum(retention.sweep(db, lease, config)[kind] for _ in range(SWEEPS))
        return count / (time.monotonic() - began + SWEEPS * RETENTION_BACKLOG_SECONDS)


def _figure(name: str, grown: Counter[str], count: int) -> Figure:
    detail = ", ".join(f"{table} {size // count:,}" for table, size in grown.most_common(5))
    return Figure(name=f"database: {name}", value=grown.total() / count, unit="B", detail=detail)
