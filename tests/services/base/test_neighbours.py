"""The neighbour cache: bounded, updated by timestamp, and recovering from changes that timestamps miss."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import neighbours as rows
from fleet.ledger.nodes.view_rows import THOROUGH_OVERLAP_US
from fleet.ledger.records.access import namespaces
from fleet.model.request import PlacementRequest
from fleet.placement.stages.affinity import VALUE_SHOWN_MAX
from fleet.services.base import neighbours
from fleet.services.base.context import Context
from fleet.services.base.neighbours import NeighbourCache
from fleet.services.base.view_cache import RELOAD_SECONDS
from tests.documents import a_node
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup
from tests.support.services.rule_setup import apart
from tests.unit.placement.decisions import view_of


@pytest.fixture
def ctx(db: Database) -> Context:
    made = placement_setup.context(db)
    placement_setup.node(db, made, "n")
    return made


def looking(cache: NeighbourCache, namespace: str = fleet_setup.NAMESPACE) -> Callable[..., set[str]]:
    """Look for the instances tagged role=db, on the node of these tests."""
    body = {"cpus": 1, "memory_mb": 64, "namespace": namespace, **apart("db")}
    request = PlacementRequest.model_validate(body)
    frame = view_of(a_node(name="n", node_id=1)).frame

    def seen(*, fresh_since: float | None = None) -> set[str]:
        found = cache.seen(frame, request, fresh_since=fresh_since)
        assert found is not None
        return set(found)

    return seen


def test_fresh_read_finds_late_committed_instance(db: Database, ctx: Context) -> None:
    seen = looking(NeighbourCache(db, time.monotonic))
    first = placement_setup.created(ctx, {"tags": {"role": "db"}})
    with time_travel.still(db) as now:
        assert seen() == seen() == {first.uuid}
    with time_travel.still(db, now - THOROUGH_OVERLAP_US + 1000):
        late = placement_setup.created(ctx, {"tags": {"role": "db"}})

    with time_travel.still(db, now):
        assert seen() == {first.uuid}
        assert seen(fresh_since=time.monotonic()) == {first.uuid, late.uuid}


def test_burst_of_instances_is_not_read_again_before_every_decision(db: Database, ctx: Context) -> None:
    made = placement_setup.created(ctx, {"tags": {"role": "db"}})
    read = rows.changed(db, fleet_setup.NAMESPACE, 0)
    assert [one.uuid for one in read.found] == [made.uuid]

    assert not rows.changed(db, fleet_setup.NAMESPACE, read.now_us).found


def test_full_reload_finds_change_without_timestamp(db: Database, ctx: Context) -> None:
    clock = [0.0]
    seen = looking(NeighbourCache(db, lambda: clock[0]))
    with time_travel.ago(db, 5):
        made = placement_setup.created(ctx, {"tags": {"role": "db"}})
    assert seen() == {made.uuid}
    clock[0] = 1.0
    assert seen() == {made.uuid}
    fleet_setup.execute(db, "DELETE FROM charges WHERE instance_uuid = :uuid", uuid=made.uuid)
    clock[0] = RELOAD_SECONDS - 1
    assert seen() == {made.uuid}
    clock[0] = RELOAD_SECONDS

    assert seen() == set()


def test_least_recently_used_namespaces_are_evicted(
    db: Database, ctx: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(neighbours, "NAMESPACES_MAX", 2)
    cache = NeighbourCache(db, time.monotonic)
    for name in ("one", "two", "one", "three"):
        namespaces.ensure(db, name)
        assert looking(cache, name)() == set()
    assert list(cache._known) == ["one", "three"]

    monkeypatch.setattr(neighbours, "INSTANCES_MAX", 1)
    for _ in range(2):
        placement_setup.created(ctx, {"tags": {"role": "db"}}, namespace="three")
    assert len(looking(cache, "three")()) == 2
    looking(cache, "one")()
    assert list(cache._known) == ["one"]


def test_long_values_are_truncated_unless_compared(db: Database, ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    long, asked = "x" * 1000, "y" * 1000
    monkeypatch.setattr(neighbours, "UNCOMPARED_CHARACTERS_MAX", 2 * VALUE_SHOWN_MAX)
    for _ in range(3):
        placement_setup.created(ctx, {"tags": {"role": long, "other": long}})
    placement_setup.created(ctx, {"tags": {"role": asked}})
    body = {"cpus": 1, "memory_mb": 64, "namespace": fleet_setup.NAMESPACE}
    frame = view_of(a_node(name="n", node_id=1)).frame

    def tags(*entries: str) -> list[dict[str, str]]:
        request = PlacementRequest.model_validate({**body, "affinity": {"prefer_with_tag": list(entries)}})
        found = NeighbourCache(db, time.monotonic).seen(frame, request)
        assert found is not None
        return sorted((dict(one.tags) for one in found.values()), key=str)

    cut = {"role": "x" * (VALUE_SHOWN_MAX - 1) + "…"}
    assert tags("role", f"role={asked}") == sorted([cut, cut, {"role": "…"}, {"role": asked}], key=str)
    # A truncated value must not match a requested value.
    assert {"role": "……"} in tags("role", "role=…")
    assert tags(f"role={long[:-1]}", "third") == []
