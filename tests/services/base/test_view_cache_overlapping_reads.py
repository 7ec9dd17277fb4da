"""A cache stays current when one thread's read of the ledger overlaps a change and another thread's read."""

import time
from dataclasses import replace

import pytest

from fleet.ledger.nodes import node_names, node_registry
from fleet.ledger.nodes import view_rows as rows
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.actor import FLEET
from fleet.model.capacity.supply import Need
from fleet.model.hardware.gpu_inventory import GpuRequest
from fleet.services.base import view_cache
from fleet.services.base.configuration import Configuration
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.services.placement_setup import context, created, node


@pytest.fixture
def ctx(db):
    made = context(db)
    node(db, made, "old")
    made.views.view()
    return made


@pytest.fixture
def meanwhile(monkeypatch):
    """Run an action once, as another thread would, after a read has its result and before it returns."""

    def arrange(module, name, action):
        read = getattr(module, name)

        def slow_read(*args):
            monkeypatch.setattr(module, name, read)
            result = read(*args)
            if name == "everything":
                result = list(result)
            action()
            return result

        monkeypatch.setattr(module, name, slow_read)

    return arrange


def fresh_frame(ctx):
    return ctx.views.view(fresh_since=ctx.elapsed(), needs=[Need("gpus", 1)]).cluster.frame


def cached_frame(ctx, monkeypatch):
    """What a thread sees that has made its own read already."""
    monkeypatch.setattr(view_cache, "QUICK_SECONDS", 3600)
    return ctx.views.view().cluster.frame


@pytest.mark.parametrize(
    ("unfinished_read", "placement"), [("some", {"node": "new"}), ("declared_since", {"labels": {"rack": "r1"}})]
)
def test_create_does_not_rely_on_unfinished_read(db, ctx, meanwhile, monkeypatch, unfinished_read, placement):
    monkeypatch.setattr(view_cache, "QUICK_SECONDS", 3600)
    if "node" in placement:
        node(db, ctx, "new")
    else:
        node_registry.update(db, "old", placement, by=FLEET)
    arrived_at = ctx.elapsed()
    earlier_request = replace(ctx, elapsed=lambda: arrived_at)
    placed = []
    meanwhile(rows, unfinished_read, lambda: placed.append(created(earlier_request, placement=placement)))

    fresh_frame(ctx)

    assert [instance.node for instance in placed] == [placement.get("node", "old")]


@pytest.mark.parametrize("slow_read", ["changed", "declared_since", "published_since", "everything"])
def test_slow_read_does_not_undo_later_one(db, ctx, meanwhile, monkeypatch, slow_read):
    def change_and_read():
        monkeypatch.setattr(view_cache, "RELOAD_SECONDS", 3600)
        node_registry.update(db, "old", {"labels": {"rack": "r1"}}, by=FLEET)
        node(db, ctx, "new")
        fleet_setup.admitted(db, fleet_setup.ask(node_names.ids(db)["old"], cpus=5))
        fresh_frame(ctx)

    if slow_read == "changed":  # a quick read, which nothing follows that would repair the damage
        monkeypatch.setattr(view_cache, "QUICK_SECONDS", 0)
        monkeypatch.setattr(rows, "QUICK_OVERLAP_US", 3600_000_000)
    elif slow_read == "everything":
        monkeypatch.setattr(view_cache, "RELOAD_SECONDS", 0)
    elif slow_read == "published_since":
        monkeypatch.setattr(ctx.views, "_samples_at", float("-inf"))
    meanwhile(rows, slow_read, change_and_read)

    if slow_read == "changed":
        ctx.views.view()
    else:
        ctx.views.refresh()

    frame = cached_frame(ctx, monkeypatch)
    assert frame.nodes.names == ("old", "new")
    assert frame.nodes.attributes[0].labels == {"rack": "r1"}
    assert frame.used[0][0] == 5


def test_slow_read_of_records_keeps_later_counters(db, ctx, meanwhile, monkeypatch):
    def charge_and_read_counters():
        fleet_setup.admitted(db, fleet_setup.ask(node_names.ids(db)["old"], cpus=5))
        ctx.views.view()

    monkeypatch.setattr(view_cache, "QUICK_SECONDS", 0)
    monkeypatch.setattr(rows, "QUICK_OVERLAP_US", 3600_000_000)
    meanwhile(rows, "declared_since", charge_and_read_counters)

    assert fresh_frame(ctx).used[0][0] == 5


@pytest.mark.parametrize("slow_read", ["gpus_changed", "declared_since"])
def test_slow_read_keeps_later_gpus(db, ctx, meanwhile, monkeypatch, slow_read):
    node_id = gpu_setup.node(db, gpus=[gpu_setup.card("GPU-1"), gpu_setup.card("GPU-2")])
    fresh_frame(ctx)

    def bind_and_read_gpus():
        fleet_setup.admitted(db, gpu_setup.ask(node_id, 1))
        ctx.views.view(needs=[Need("gpus", 1)])

    monkeypatch.setattr(rows, "QUICK_OVERLAP_US", 3600_000_000)
    meanwhile(rows, slow_read, bind_and_read_gpus)

    ctx.views.view(fresh_since=ctx.elapsed(), needs=[Need("gpus", 1)] if slow_read == "gpus_changed" else [])

    frame = cached_frame(ctx, monkeypatch)
    assert frame.gpus.free(GpuRequest(1))[frame.nodes.by_id[node_id]] == 1


def test_configuration_that_changes_during_read_is_read_again(db, meanwhile):
    configuration = Configuration(db, time.monotonic)

    def change():
        cluster_config.store(db, "CLEANER_DELAY_SECONDS", "60", by=FLEET)
        configuration.forget()

    meanwhile(cluster_config, "load", change)

    assert configuration().cleaner_delay_seconds == 3600
    assert configuration().cleaner_delay_seconds == 60
