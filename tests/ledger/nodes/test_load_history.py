"""The load history averages samples in buckets and keeps one day."""

from fleet.ledger.nodes import load_history, samples
from fleet.ledger.nodes.load_history import BUCKET_SECONDS, KEPT_SECONDS
from fleet.model.access.actor import FLEET
from tests.support.databases.time_travel import SECOND_US, still
from tests.support.ledger import fleet_setup

START_US = 1_800_000_000 * SECOND_US


def points_after(db, seconds, **metrics):
    with still(db, START_US + seconds * SECOND_US):
        if metrics:
            fleet_setup.publish(db, "a", cpus=4, memory_mb=1000, **metrics)
        load_history.record(db, 120)
        (history,) = load_history.listing(db, KEPT_SECONDS, 10, names=["a"])
    return [((at - START_US) // SECOND_US, cpu, memory) for at, cpu, memory in history.points]


def test_buckets_average_skip_stale_samples_and_are_overwritten_after_a_day(db):
    fleet_setup.register(db, "a")
    fleet_setup.register(db, "b")

    assert points_after(db, 0, cpu_load_1=1, memory_available=600, memory_idle_pages_mb=300) == [(0, 0.25, 0.1)]
    assert points_after(db, 60, cpu_load_1=3, memory_available=None) == [(0, 0.5, 0.1)]
    assert points_after(db, BUCKET_SECONDS) == [(0, 0.5, 0.1)]
    assert points_after(db, 1200, cpu_load_1=None) == [(0, 0.5, 0.1), (1200, None, 0)]
    assert points_after(db, KEPT_SECONDS, cpu_load_1=8) == [(1200, None, 0), (KEPT_SECONDS, 2, 0)]
    assert len(fleet_setup.rows(db, "SELECT * FROM node_load")) == 2

    samples.remove_node(db, "a", by=FLEET)
    assert fleet_setup.rows(db, "SELECT * FROM node_load") == []
    assert load_history.listing(db, KEPT_SECONDS, 10) == [("b", [])]
