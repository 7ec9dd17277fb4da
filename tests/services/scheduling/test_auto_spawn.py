"""Auto-spawn: which refusals ask for a node, and how a request ends."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import spawns
from fleet.ledger.records.access import namespaces
from fleet.measure import read_nodes
from fleet.placement.node_pools import SpawnPool
from fleet.services.base.context import Context
from fleet.services.inventory import providers
from fleet.services.operations.creation.wait_queue import WaitQueue
from fleet.services.scheduling.auto_spawn import RUNNING_SECONDS, Spawner
from fleet.trial import simulated_provider
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup


def full(db: Database, command: str = "echo new", **config: str) -> Context:
    ctx = placement_setup.context(db, **{"auto_spawn": "true", **config})
    placement_setup.node(db, ctx, "a", {"rack": "a"}, cpus=4, memory_mb=4096)
    placement_setup.created(ctx, cpus=4, tags={"role": "db"})
    return replace(ctx, settings=replace(ctx.settings, spawn_command=command))


def refuse(ctx: Context, **body: Any) -> None:
    placement_setup.refused(placement_setup.create(ctx, body))


def advance(ctx: Context) -> list[str]:
    """Run one turn of a new reconciler and wait for its providers."""
    spawner = Spawner(ctx)
    spawner.advance()
    for call in spawner.calls.values():
        call.join()
    return [spawn.state for spawn in spawns.listing(ctx.database)]


@pytest.mark.vectors
def test_atlas_v23_burst_on_a_full_pool_orders_one_node(db: Database, tmp_path: Path) -> None:
    ctx = full(db, f"sh -c 'cat >> {tmp_path}/input; echo working; echo new'", instance_overhead_mb="8")
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda _: refuse(ctx, sleep_after_idle_seconds=60), range(6)))
    assert advance(ctx) == ["booting"]
    refuse(ctx)
    assert advance(ctx) == ["booting"]
    placement_setup.node(db, ctx, "new")

    assert advance(ctx) == ["ready"]
    need = {"arch": "amd64", "pool": "regular", "cpus": 1, "memory_mb": 72, "disk_gb": 0}
    assert json.loads((tmp_path / "input").read_text()) == need
    assert len(fleet_setup.events_of(db, "node spawn requested")) == 1


@pytest.mark.vectors
def test_atlas_v20_each_pool_has_its_own_request(db: Database) -> None:
    ctx = full(db, dedicated_sleepy_nodes="true")
    refuse(ctx)
    refuse(ctx, sleep_after_idle_seconds=60)
    refuse(ctx, arch="arm64")

    assert [f"{one.arch} {one.pool}" for one in spawns.listing(db)] == [
        "amd64 regular",
        "amd64 sleepy",
        "arm64 regular",
    ]


def test_only_a_whole_full_pool_asks(db: Database) -> None:
    ctx = full(db, ram_overcommit_ratio="3")
    refuse(ctx, cpus=5)
    refuse(ctx, memory_mb=8192)  # within the limit, but more than the machine has
    refuse(ctx, arch="arm64", memory_mb=2**30)
    refuse(ctx, gpus=1)
    refuse(ctx, placement={"node": "a"})
    refuse(ctx, placement={"labels": {"rack": "a"}})
    refuse(ctx, placement_rules=[{"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}])
    placement_setup.node(db, ctx, "busy", queue_waiting=99)
    refuse(ctx)
    refuse(placement_setup.context(db, auto_spawn="false"), arch="arm64")

    assert spawns.listing(db) == []


@pytest.mark.parametrize(("age", "requests"), [(0, 0), (spawns.PENDING_SECONDS + 1, 1)])
def test_failed_node_is_pending_until_it_ages_out(db: Database, age: int, requests: int) -> None:
    with time_travel.ago(db, age):
        fleet_setup.register(db, "broken")
        fleet_setup.publish(db, "broken", cpus=4, healthy=False)
    fleet_setup.publish(db, "broken", cpus=4, healthy=False)
    refuse(full(db))

    assert len(spawns.listing(db)) == requests


def test_tenant_orders_no_node_beyond_its_claim(db: Database) -> None:
    ctx = full(db, claim_enforcement="hard")
    namespaces.ensure(db, "ci")
    fleet_setup.claim(db, limit=(1, 999, 0), namespace="ci")

    placement_setup.create(ctx, namespace="ci", cpus=2)
    assert spawns.listing(db) == []
    placement_setup.create(ctx, namespace="ci", cpus=1)
    assert len(spawns.listing(db)) == 1


def test_oversized_request_neither_orders_again_nor_blocks_smaller_ones(db: Database) -> None:
    ctx = full(db)
    refuse(ctx, cpus=4)
    advance(ctx)
    placement_setup.node(db, ctx, "new", cpus=2)
    placement_setup.created(ctx, cpus=2)
    assert advance(ctx) == ["failed"]

    refuse(ctx, cpus=3)
    assert advance(ctx) == ["failed"]
    refuse(ctx, cpus=2)
    assert advance(ctx) == ["booting"]


def test_failure_reserve_may_need_several_nodes(db: Database) -> None:
    settings = full(db).settings
    ctx = replace(placement_setup.context(db, survive="node"), settings=settings)
    refuse(ctx)
    advance(ctx)
    placement_setup.node(db, ctx, "new", cpus=4)

    assert advance(ctx) == ["ready"]
    refuse(ctx)
    assert advance(ctx) == ["booting"]


def test_unreadable_request_does_not_stop_other_pools(db: Database) -> None:
    ctx = full(db)
    spawns.request(db, ctx.new_uuid(), SpawnPool("amd64", "regular"), {})
    refuse(ctx, arch="arm64")

    assert advance(ctx) == ["requested", "booting"]


def test_request_is_cancelled_if_room_appears_first(db: Database) -> None:
    ctx = full(db)
    refuse(ctx)
    placement_setup.node(db, ctx, "b")

    assert advance(ctx) == ["cancelled"]


@pytest.mark.matrix
@pytest.mark.parametrize("delivered", [True, False])
def test_provider_is_not_called_again_after_a_crash(db: Database, tmp_path: Path, delivered: bool) -> None:
    ctx = full(db)
    refuse(ctx)
    spawns.change(db, spawns.listing(db)[0], spawns.SpawnState.RUNNING, RUNNING_SECONDS)
    refuse(ctx)
    assert advance(ctx) == ["running"]

    if delivered:
        need = {"arch": "amd64", "pool": "regular", "cpus": 1, "memory_mb": 64, "disk_gb": 0}
        simulated_provider.add_node(db, tmp_path / "nodes.yaml", need)
        assert advance(ctx) == ["booting"]
        assert spawns.listing(db)[0].node == read_nodes(tmp_path / "nodes.yaml")[0].name
    with time_travel.ago(db, -RUNNING_SECONDS - 1):
        assert advance(ctx) == ["failed"]


@pytest.mark.matrix
@pytest.mark.parametrize("command", ["false", "echo small"])
def test_failure_pauses_the_pool_until_it_is_cleared(db: Database, command: str) -> None:
    ctx = full(db, command)
    placement_setup.created(ctx, cpus=2, wait_for_capacity_seconds=600)
    advance(ctx)
    placement_setup.node(db, ctx, "small", cpus=1)
    advance(ctx)
    WaitQueue(ctx).advance()
    assert spawns.listing(db)[0].state == "failed"

    spawns.clear_failed(db, by="admin")
    WaitQueue(ctx).advance()
    assert spawns.listing(db)[0].state == "requested"


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("", "not set"),
        ("true", "not a node name"),
        ("sh -c 'echo quota >&2; exit 3'", "status 3: quota"),
        ("entry-point:absent", "no entry point"),
    ],
)
def test_provider_failure_has_a_reason(command: str, error: str) -> None:
    with pytest.raises(providers.ProviderFailed, match=error):
        providers.create_node(command, {})


def test_slow_provider_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(providers, "SECONDS_MAX", 0.05)
    with pytest.raises(providers.ProviderFailed, match="killed"):
        providers.create_node("sleep 600", {})


def test_provider_may_be_an_entry_point(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "own_cloud.py").write_text("def create(need): return need['arch'] + '-1'")
    (tmp_path / "own_cloud-1.dist-info").mkdir()
    (tmp_path / "own_cloud-1.dist-info/entry_points.txt").write_text("[fleet.providers]\ncloud = own_cloud:create")
    monkeypatch.syspath_prepend(tmp_path)

    assert providers.create_node("entry-point:cloud", {"arch": "arm64"}) == "arm64-1"
