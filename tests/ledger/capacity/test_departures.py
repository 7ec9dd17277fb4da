"""The room that a guest has left can be used before the node's next sample."""

import pytest

from fleet.ledger.nodes import view_rows
from fleet.services.operations.creation.create import Created
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup, growth_setup, move_setup
from tests.support.services import placement_setup

SIZE = {"cpus": 4, "memory_mb": 4096, "disk_gb": 40}
EMPTY = {**SIZE, "disk_foreign_gb": 0}
# Each is the sample of a node that its only guest fills, in one figure.
FILLED = {
    "vcpus": {"cpu_total_instance_vcpus": 4},
    "memory": {"memory_total_instance_actual": 4096, "memory_available": 0},
    "disk": {"disk_free_gb": 0},
}
FULL = FILLED["vcpus"] | FILLED["memory"] | FILLED["disk"]


@pytest.fixture
def ctx(db):
    return placement_setup.context(db)


def publish(ctx, name, **figures):
    fleet_setup.tick(ctx.database)
    sample = {**placement_setup.ROOM, **EMPTY, **figures}
    fleet_setup.publish(ctx.database, name, config=ctx.configuration(), **sample)


def fill(ctx, name, **figures):
    """Return the ids of a new node and of the guest that fills it. The cached view has the sample with that guest."""
    node_id = placement_setup.node(ctx.database, ctx, name, **EMPTY | {"storage": figures.get("storage")})
    uuid = growth_setup.placed(ctx.database, node_id, **SIZE)
    publish(ctx, name, **figures)
    ctx.views.peek()
    return node_id, uuid


def fits(ctx, node, **size):
    return isinstance(placement_setup.create(ctx, {"disk_gb": 0, **size}, placement={"node": node}), Created)


def metrics(db, node_id):
    (record,) = view_rows.some(db, [node_id])
    return record.metrics


@pytest.mark.parametrize("figure", FILLED)
def test_room_of_a_deleted_guest_is_free_at_once(db, ctx, figure):
    _, uuid = fill(ctx, "a", **FILLED[figure])

    fleet_setup.delete(db, uuid)

    assert fits(ctx, "a", **SIZE)


def test_sample_that_has_followed_the_delete_is_read_at_once(db, ctx):
    _, uuid = fill(ctx, "a", **FULL)

    fleet_setup.delete(db, uuid)
    publish(ctx, "a")

    assert fits(ctx, "a", **SIZE)


def test_room_on_the_source_of_a_migration_is_free_at_once(db, ctx):
    _, uuid = fill(ctx, "a", **FULL)
    move = move_setup.to(db, placement_setup.node(db, ctx, "b"), uuid, **SIZE)
    move_setup.begun(db, move)
    assert not fits(ctx, "a", **SIZE)

    move_setup.settled(db, move)

    assert fits(ctx, "a", **SIZE)


def test_shrink_frees_only_its_difference(db, ctx):
    node_id, uuid = fill(ctx, "a", **FULL)

    fleet_setup.grow(db, move_setup.to(db, node_id, uuid, cpus=1, memory_mb=1024, disk_gb=10))

    assert (metrics(db, node_id)["memory_available"], metrics(db, node_id)["disk_free_gb"]) == (3072, 30)
    assert fits(ctx, "a", cpus=3, memory_mb=3072, disk_gb=30)


def test_guest_that_the_ledger_does_not_know_still_counts(db, ctx):
    _, uuid = fill(ctx, "a", cpus=8, cpu_total_instance_vcpus=8)

    fleet_setup.delete(db, uuid)

    assert (fits(ctx, "a", cpus=5), fits(ctx, "a", cpus=4)) == (False, True)


def test_foreign_use_stays(db, ctx):
    foreign = {"cpu_foreign_vcpus": 1, "memory_foreign_mb": 1024, "memory_available": 3072}
    node_id, uuid = fill(ctx, "a", **foreign, disk_foreign_gb=25, disk_free_gb=10)  # its own guest is stopped

    fleet_setup.delete(db, uuid)

    assert (metrics(db, node_id)["memory_available"], metrics(db, node_id)["disk_free_gb"]) == (3072, 15)
    assert (fits(ctx, "a", cpus=4), fits(ctx, "a", cpus=3)) == (False, True)


def test_guest_that_came_and_went_between_two_samples_frees_no_measured_room(db, ctx):
    node_id, _ = fill(ctx, "a", **FULL, memory_mb=8192, disk_gb=80, cpus=8)

    fleet_setup.delete(db, growth_setup.placed(db, node_id, **SIZE))

    assert (metrics(db, node_id)["memory_available"], metrics(db, node_id)["disk_free_gb"]) == (0, 0)


def test_next_sample_ends_the_correction(db, ctx):
    node_id, uuid = fill(ctx, "a", **FULL)
    fleet_setup.delete(db, uuid)
    small = growth_setup.placed(db, node_id, cpus=1)

    publish(ctx, "a", **FULL)
    assert metrics(db, node_id)["cpu_total_instance_vcpus"] == 4
    fleet_setup.delete(db, small)
    assert metrics(db, node_id)["cpu_total_instance_vcpus"] == 3


def test_sample_that_began_before_the_delete_is_corrected_too(db, ctx):
    _, uuid = fill(ctx, "a", **FULL)

    fleet_setup.delete(db, uuid)
    publish(ctx, "a", **FULL, age=30)

    assert fits(ctx, "a", **SIZE)


def test_delete_frees_a_shared_disk_for_all_its_nodes(db, ctx):
    placement_setup.node(db, ctx, "b", **EMPTY, storage="nfs", disk_free_gb=0)
    _, uuid = fill(ctx, "a", **FULL, storage="nfs")

    fleet_setup.delete(db, uuid)

    assert fits(ctx, "b", **SIZE)


def test_migration_within_a_storage_frees_no_disk(db, ctx):
    node_id, uuid = fill(ctx, "a", **FULL, storage="nfs")
    move = move_setup.to(db, placement_setup.node(db, ctx, "b", storage="nfs"), uuid, **SIZE)
    move_setup.begun(db, move)

    move_setup.settled(db, move)

    assert (metrics(db, node_id)["memory_available"], metrics(db, node_id)["disk_free_gb"]) == (4096, 0)


def test_view_follows_a_clock_that_has_stepped_back(db, ctx):
    _, uuid = fill(ctx, "a", **FULL)

    with time_travel.ago(db, 3600):
        fleet_setup.delete(db, uuid)
        fleet_setup.publish(db, "a", config=ctx.configuration(), **placement_setup.ROOM)

        assert fits(ctx, "a", **SIZE)
