"""The cluster view cache stores a base once, before any decision references it, without blocking other threads."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import numpy as np
import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import view_rows as rows
from fleet.ledger.records.history import decisions
from fleet.model.capacity.supply import Need
from fleet.model.errors import DatabaseUnavailable
from fleet.model.hardware.gpu_inventory import GpuRequest
from fleet.placement.formats.record import decode, encode_base
from fleet.services.base import view_cache
from fleet.services.base.configuration import Configuration
from fleet.services.base.view_cache import Cursor, DecisionView, ViewCache
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.fleet_setup import ask

SECONDS = 20.0
LATE = """
    UPDATE node_gpus SET updated_at = {now},
        bound_to = CASE WHEN uuid = 'GPU-1' THEN '00000000-0000-0000-0000-000000000001' END
"""
NEARLY_TOO_LATE_US = rows.THOROUGH_OVERLAP_US - 1000
THREADS = 6
Insert = Callable[[Database, str, str | None, bytes], None]


class Storing:
    """Wraps the storing of bases: counts calls, and blocks or fails them on demand."""

    def __init__(self, insert: Insert) -> None:
        self._insert = insert
        self.stored: list[str] = []
        self.error: Exception | None = None
        self.began = threading.Event()
        self.may_end = threading.Event()
        self.may_end.set()

    def __call__(self, db: Database, base_id: str, parent: str | None, body: bytes) -> None:
        self.began.set()
        assert self.may_end.wait(SECONDS)
        if self.error is not None:
            raise self.error
        self._insert(db, base_id, parent, body)
        self.stored.append(base_id)


@pytest.fixture
def storing(monkeypatch: pytest.MonkeyPatch) -> Storing:
    made = Storing(decisions.insert_base)
    monkeypatch.setattr(decisions, "insert_base", made)
    return made


@pytest.fixture
def node_id(db: Database) -> int:
    return fleet_setup.node(db, "n", cpus=100)


@pytest.fixture
def cache(db: Database, node_id: int) -> ViewCache:
    assert node_id
    ids = itertools.count()
    return ViewCache(db, Configuration(db, time.monotonic), time.monotonic, lambda: f"base-{next(ids)}")


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(THREADS) as made:
        yield made


def used_cpus(view: DecisionView) -> int:
    return int(view.cluster.frame.used[0][0])


def test_threads_that_need_first_base_store_one(cache: ViewCache, storing: Storing, pool: ThreadPoolExecutor) -> None:
    storing.may_end.clear()
    asked: list[Future[DecisionView]] = [pool.submit(cache.view) for _ in range(THREADS)]
    assert storing.began.wait(SECONDS)
    # Read-only callers do not wait.
    assert len(cache.peek()) == 1
    assert not any(future.done() for future in asked)
    storing.may_end.set()

    assert {future.result(SECONDS).base_id for future in asked} == {"base-0"}
    assert storing.stored == ["base-0"]


def test_decisions_use_previous_base_while_next_is_stored(
    db: Database,
    node_id: int,
    cache: ViewCache,
    storing: Storing,
    pool: ThreadPoolExecutor,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert cache.view().base_id == "base-0"
    monkeypatch.setattr(view_cache, "CHECKPOINT_ROWS", 0)
    storing.may_end.clear()
    storing.began.clear()
    fleet_setup.admitted(db, ask(node_id, cpus=3))
    first = pool.submit(cache.view, fresh_since=time.monotonic())
    assert storing.began.wait(SECONDS)

    others = [cache.view() for _ in range(3)]
    storing.may_end.set()

    assert [(view.base_id, used_cpus(view)) for view in others] == [("base-0", 3)] * 3
    assert (first.result(SECONDS).base_id, used_cpus(first.result())) == ("base-1", 3)
    assert cache.view().base_id == "base-1"
    assert storing.stored == ["base-0", "base-1"]
    for view in (*others, first.result()):
        replayed = decode(*decisions.base(db, view.base_id), view.changes)
        assert np.array_equal(replayed.frame.ledger, view.cluster.frame.ledger)


def test_base_that_could_not_be_stored_is_never_referred_to(cache: ViewCache, storing: Storing) -> None:
    storing.error = DatabaseUnavailable("away")
    with pytest.raises(DatabaseUnavailable):
        cache.view()
    storing.error = None

    assert cache.view().base_id == storing.stored[-1]


def test_refresh_reads_only_changed_nodes(
    db: Database, node_id: int, cache: ViewCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache.peek()

    def everything(*_args: Any) -> Any:
        pytest.fail("the whole fleet was read again")

    monkeypatch.setattr(rows, "everything", everything)
    fleet_setup.admitted(db, ask(node_id, cpus=5))

    assert int(cache.peek().frame.used[0][0]) == 5


def test_burst_of_changes_is_not_read_again_before_every_decision(db: Database) -> None:
    fleet_setup.node(db, cpus=4)
    read = rows.changed(db, 0)
    assert len(read.rows) == 1

    assert not rows.changed(db, read.now_us).rows


def test_gpu_burst_is_read_once_and_fresh_read_finds_late_commit(db: Database, cache: ViewCache) -> None:
    with time_travel.ago(db, 60):
        # No other row of the node is recent enough to be read again.
        node_id = gpu_setup.node(db, gpus=[gpu_setup.card("GPU-1"), gpu_setup.card("GPU-2")])

    def free(**asked: float) -> int:
        found = cache.view(needs=[Need("gpus", 1)], **asked).cluster.frame
        return int(found.gpus.free(GpuRequest(1))[found.nodes.by_id[node_id]])

    with time_travel.still(db) as now:
        assert free(fresh_since=time.monotonic()) == 2
        burst = rows.gpus_changed(db, 0)
        assert set(burst.by_node_id) == {node_id}
        assert not rows.gpus_changed(db, burst.now_us).by_node_id
    with time_travel.still(db, now - NEARLY_TOO_LATE_US):
        fleet_setup.execute(db, LATE)

    with time_travel.still(db, now):
        assert free() == 2
        assert free(fresh_since=time.monotonic()) == 1


def test_each_sample_is_read_once_even_if_it_commits_late(db: Database, node_id: int) -> None:
    other_id = fleet_setup.node(db, "other", cpus=100)
    fleet_setup.execute(db, "UPDATE nodes SET updated_at = 0")

    first = rows.published_since(db, rows.THOROUGH_OVERLAP_US, {})
    assert {record.node_id for record in first.records} == {node_id, other_id}
    second = rows.published_since(db, first.now_us, first.sample_times)
    assert second.records == []

    with time_travel.still(db, second.now_us - NEARLY_TOO_LATE_US):
        fleet_setup.publish(db, "n", cpus=50)
    third = rows.published_since(db, second.now_us, second.sample_times)
    assert [record.node_id for record in third.records] == [node_id]


def test_thorough_read_finds_late_commit_after_many_quick_reads() -> None:
    cursor = Cursor()
    cursor.advance(100_000_000, thorough=True)
    for second in range(101, 150):
        cursor.advance(second * 1_000_000, thorough=False)

    assert cursor.since(thorough=False) == 149_000_000 - rows.QUICK_OVERLAP_US
    assert cursor.since(thorough=True) == 100_000_000 - rows.THOROUGH_OVERLAP_US


def quiet_nodes_on_storages(db: Database) -> list[int]:
    """Return the ids of three nodes on `nfs` and one on `ceph`. Only a full read finds them until they change."""
    node_ids = [fleet_setup.node(db, cpus=9, disk_gb=100, storage=name) for name in ("nfs", "nfs", "nfs", "ceph")]
    for table in ("nodes", "scheduler_node_capacity"):
        fleet_setup.execute(db, f"UPDATE {table} SET updated_at = 1")
    return node_ids


def test_disk_shows_on_all_nodes_of_its_storage_and_replays_without_a_new_base(
    db: Database, cache: ViewCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(view_cache, "CHECKPOINT_ROWS", 1)
    node_ids = quiet_nodes_on_storages(db)
    before = cache.view()
    fleet_setup.admitted(db, ask(node_ids[1], disk_gb=60))

    after = cache.view(fresh_since=time.monotonic())

    frame = after.cluster.frame
    assert frame.counter("used_disk_gb").tolist() == frame.counter("pending_disk_gb").tolist() == [0, 60, 60, 60, 0]
    assert after.base_id == before.base_id
    assert np.array_equal(decode(encode_base(before.cluster), after.changes).frame.ledger, frame.ledger)


def test_slow_read_does_not_bring_back_older_counters_of_a_storage(
    db: Database, cache: ViewCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_ids = quiet_nodes_on_storages(db)
    cache.view()
    fleet_setup.admitted(db, ask(node_ids[0], disk_gb=10))
    read = rows.changed

    def overtaken(db: Database, since: int) -> rows.CounterChanges:
        monkeypatch.setattr(rows, "changed", read)
        outdated = read(db, since)
        fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET updated_at = 1")
        fleet_setup.admitted(db, ask(node_ids[1], disk_gb=20))
        cache.peek()
        return outdated

    monkeypatch.setattr(rows, "changed", overtaken)

    assert cache.peek().frame.counter("used_disk_gb").tolist() == [0, 30, 30, 30, 0]
