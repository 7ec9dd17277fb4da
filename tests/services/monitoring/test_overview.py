"""The overview's sums are right, and a large fleet gets them from the reconciler."""

from dataclasses import replace

import pytest

from fleet.ledger.capacity import gpus
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, node_sums, samples
from fleet.ledger.records.control_plane.leases import LeaderLease
from fleet.model.access.actor import FLEET
from fleet.services.monitoring import overview
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup, gpu_setup, supply_setup
from tests.support.ledger.fleet_setup import admitted, ask, execute
from tests.support.ledger.gpu_setup import card, slice_of
from tests.support.services import placement_setup


def test_sums_cover_all_nodes_and_troubled_nodes_come_first(db: Database) -> None:
    ids = {name: fleet_setup.node(db, name, cpus=4) for name in "abcdefgh"}
    for name in "aab":
        admitted(db, ask(ids[name]))
    samples.remove_node(db, "c", by=FLEET)
    execute(db, "UPDATE nodes SET scheduling = 'cordoned' WHERE name IN ('e', 'f')")
    execute(db, "UPDATE nodes SET ranks_last_until = 1 WHERE name = 'd'")
    node_registry.create_failed(db, ids["g"], "g", "no image")
    fleet_setup.register(db, "new")

    found = overview.read(db)

    sums = found.sums
    assert (sums.nodes, sums.nodes_active, sums.nodes_closed, sums.nodes_failing, sums.instances) == (8, 7, 2, 1, 3)
    assert [node.name for node in found.nodes] == ["new", "g", "e", "f", "a", "b"]


def test_sums_of_gpus_equal_the_counts_of_the_nodes(db: Database) -> None:
    cut = card(mig_mode=True)
    ids = [
        gpu_setup.node(db, gpus=[card(), card(), card("gone"), cut], mig_instances=[slice_of(cut), slice_of(cut)]),
        gpu_setup.node(db, gpu_count=4, mig_profiles={"1g.10gb": 7}),
        gpu_setup.node(db, gpus=[card()], gpu_count=2),
    ]
    execute(db, "UPDATE node_gpus SET missing = 1 WHERE uuid = 'gone'")
    for node_id in ids[:2]:
        admitted(db, gpu_setup.ask(node_id))
        admitted(db, gpu_setup.ask(node_id, profile="1g.10gb"))

    sums = node_sums.read(db, 1)

    pools = [pool for node in gpus.of_nodes(db, ids).values() for pool in node.counts().values()]
    assert (
        (sums.gpus, sums.gpus_used) == (sum(pool.total for pool in pools), sum(pool.used for pool in pools)) == (17, 4)
    )


def test_sums_of_custom_resources_are_stored_for_a_large_fleet(
    db: Database, lease: LeaderLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    ctx = placement_setup.context(db)
    supply_setup.node(ctx, "a", licence=3, old=1)
    supply_setup.node(ctx, "b", licence=2)
    supply_setup.node(ctx, "removed", licence=100, gone=1)
    samples.remove_node(db, "removed", by=FLEET)
    placement_setup.created(ctx, custom_resources={"licence": 1, "old": 1})
    supply_setup.set_counts(ctx, "a", old=None)
    with time_travel.still(db):
        overview.store_sums(db, lease)
        supply_setup.set_counts(ctx, "b", licence=4)

        small = overview.read(db).resources
        monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)
        large = overview.read(db).resources

    assert small == {"licence": {"total": 7, "used": 1}, "old": {"total": 0, "used": 1}}
    assert large == small | {"licence": {"total": 5, "used": 1}}


def test_only_a_large_fleet_gets_stored_sums_and_only_while_they_are_recent(
    db: Database, lease: LeaderLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = fleet_setup.node(db, cpus=4)
    with time_travel.still(db) as stored_at_us:
        overview.store_sums(db, lease)
    stored = overview.read(db).sums
    admitted(db, ask(node_id))

    def after(seconds: int) -> overview.Overview:
        with time_travel.still(db, stored_at_us + seconds * 1_000_000):
            return overview.read(db)

    small = after(1)
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", 0)
    recent = after(20)
    old = after(21)

    assert (recent.sums, recent.age_seconds) == (stored, 20)
    assert small.sums == old.sums == replace(stored, instances=1)
    assert small.age_seconds == old.age_seconds == 0
