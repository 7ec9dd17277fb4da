"""The reconciler loop: leader election, pass scheduling and history, missing nodes, and wake-ups."""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Iterator
from dataclasses import replace
from decimal import Decimal
from typing import Any

import fakeredis
import pytest

from fleet.ledger.checks import reconcile_history, retention
from fleet.ledger.checks.reconcile import needs_pass
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import events, operations
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.cluster_config import load
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.access.actor import FLEET
from fleet.model.conditions.recheck import RECHECK_SECONDS
from fleet.model.errors import DatabaseUnavailable, QueueUnavailable
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.node import NodeState
from fleet.model.nodes.sample import SampleIn
from fleet.queue.connection import connect
from fleet.queue.jobs import Inbox, WakeUps
from fleet.services.base.wake import sweep_once
from fleet.services.monitoring import exceeded_limits, expiring, guest_troubles, overview, rule_check
from fleet.services.runtime.reconciler import Leadership, PeriodicTask, Reconciler
from tests.servers import wait_until
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.rigs.rig import METRICS

DRIFT = Sql("UPDATE scheduler_node_capacity SET used_cpus = used_cpus + 3")


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def db(db_url: str) -> Iterator[Database]:
    database = Database(db_url)
    node_registry.register(database, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    publish(database)
    yield database
    database.close()


@pytest.fixture
def client() -> fakeredis.FakeStrictRedis:
    return fakeredis.FakeStrictRedis()


def publish(db: Database, age_seconds: int | str = 0) -> None:
    sample = SampleIn(node_name="n1", metrics=METRICS, age_seconds=Decimal(age_seconds), healthy=True)
    samples.publish(db, [sample], load(db))


def candidate(
    db: Database,
    client: fakeredis.FakeStrictRedis,
    holder: str | Leadership,
    clock: Clock | None = None,
    **config: Any,
) -> Reconciler:
    leadership = Leadership(db, holder) if isinstance(holder, str) else holder
    return Reconciler(db, WakeUps(client), lambda: replace(load(db), **config), leadership, monotonic=clock or Clock())


def end(db: Database, leadership: Leadership) -> None:
    """Expire a leader's lease."""
    assert leadership.lease is not None
    assert leases.renew(db, leadership.lease, 0)


def age(db: Database) -> float:
    last = reconcile_history.last(db)
    return -1 if last is None else last.age_seconds


def messages(db: Database) -> list[str]:
    return [event.message for event in events.listing(db, "cluster", "reconciler", newest_first=False)]


def state_of(db: Database) -> NodeState:
    node = node_registry.get(db, "n1")
    assert node is not None
    return node.state


def test_standby_takes_over_when_leader_lease_expires(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    leader = Leadership(db, "first")
    first, second = candidate(db, client, leader), candidate(db, client, "second")

    assert first.run_pass("test") is not None
    assert second.run_pass("test") is None
    end(db, leader)
    assert second.run_pass("test") is not None
    assert first.run_pass("test") is None


def test_leader_that_resigns_leaves_no_gap(db: Database) -> None:
    first, second = Leadership(db, "first"), Leadership(db, "second")
    assert first.acquire() is not None
    assert second.acquire() is None
    first.resign()

    lease = second.acquire()
    assert lease is not None
    assert lease.number == 2


def test_only_leader_does_anything(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    leader = Leadership(db, "leader")
    assert leader.acquire() is not None
    publish(db, age_seconds=500)
    candidate(db, client, "other").turn()

    assert (messages(db), state_of(db)) == ([], NodeState.ACTIVE)


def test_pass_is_due_by_interval_and_not_doubled_by_restart(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    clock = Clock()
    one, restarted = Leadership(db, "one"), Leadership(db, "restarted")
    reconciler = candidate(db, client, one, clock)
    for _ in range(20):
        reconciler.turn()
        clock.now += 1
    assert messages(db) == [reconcile_history.ENDED]

    end(db, one)
    candidate(db, client, restarted).turn()
    assert messages(db) == [reconcile_history.ENDED]

    end(db, restarted)
    wait_until(lambda: age(db) >= 1, seconds=10, what="the pass was a second ago")
    candidate(db, client, "later", reconcile_interval_seconds=1).turn()
    assert messages(db) == [reconcile_history.ENDED] * 2


def test_pass_runs_at_once_when_counting_node_no_longer_counts(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    clock = Clock()
    reconciler = candidate(db, client, "one", clock)
    reconciler.turn()
    publish(db, age_seconds=899)
    wait_until(lambda: needs_pass(db), seconds=10, what="the sample is 900 s old, and its node counts no more")
    clock.now += 3
    reconciler.turn()

    ended = events.listing(db, "cluster", "reconciler")
    assert [event.payload["why"] for event in ended] == ["nodes_changed", "interval"]


def test_pass_reports_corrections_and_next_pass_finds_none(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    reconciler = candidate(db, client, "one")
    db.unit(lambda conn: DRIFT.run(conn).rowcount)
    first, second = reconciler.run_pass("test"), reconciler.run_pass("test")

    assert first is not None
    assert second is not None
    assert [(item.figure, item.difference) for item in first.corrections if item.row.startswith("node")] == [
        ("used_cpus", -3)
    ]
    assert second.corrections == ()
    assert [event.payload["corrections"] for event in events.listing(db, "cluster", "reconciler")][-1] >= 1


def test_stale_node_goes_missing_and_publish_restores_it(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    reconciler = candidate(db, client, "one")
    with time_travel.still(db):
        publish(db, age_seconds="119.999")
        assert reconciler.mark_missing() == []
        publish(db, age_seconds=120)

        assert reconciler.mark_missing() == ["n1"]
    assert state_of(db) is NodeState.MISSING
    publish(db)
    assert state_of(db) is NodeState.ACTIVE


def test_sweeper_wakes_unleased_operations_once(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    added = [str(uuid.uuid4()) for _ in range(3)]
    for operation in added:
        fleet_setup.planned(db, operation, OperationKind.CREATE, operation, "ns", 7)
    assert operations.lease(db, added[0], "a worker", 60) is not None

    swept = sweep_once(db, WakeUps(client), grace_seconds=0)
    assert (swept.due, swept.woken) == (2, 2)
    assert sweep_once(db, WakeUps(client), grace_seconds=0).woken == 0
    inbox = Inbox(client)
    inbox.serve([7, 8])
    assert {inbox.take(1), inbox.take(1)} == set(added[1:])


def test_reconciliation_continues_during_queue_outage(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    fleet_setup.planned(db, "o", OperationKind.CREATE, "i", "ns", 7)
    absent = connect("redis://127.0.0.1:1/0")
    clock = Clock()

    def check() -> None:
        raise QueueUnavailable("away")

    reconciler = Reconciler(
        db, WakeUps(absent), lambda: load(db), Leadership(db, "one"), at_start=check, monotonic=clock
    )
    db.unit(lambda conn: DRIFT.run(conn).rowcount)
    clock.now = 10
    reconciler.turn()

    assert messages(db) == [reconcile_history.ENDED]
    with db.read() as conn:
        assert operations.charged_node(conn, "i") is None


def test_cut_off_leader_waits_for_one_timeout_in_a_turn(
    db: Database, client: fakeredis.FakeStrictRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()
    worked_at: list[float] = []
    work = PeriodicTask(lambda: worked_at.append(clock.now), seconds=1)
    reconciler = replace(candidate(db, client, "one", clock), scheduling=(work,))
    reconciler.turn()

    def time_out(*_arguments: Any, **_options: Any) -> None:
        clock.now += 5
        raise DatabaseUnavailable("no answer")

    clock.now = 1000
    with monkeypatch.context() as cut_off:
        cut_off.setattr(Database, "read", time_out)
        cut_off.setattr(Database, "unit", time_out)
        reconciler.turn()
    assert clock.now == 1005

    clock.now += 2
    reconciler.turn()
    assert worked_at == [0, 1007]


def test_last_pass_is_stored_with_age_and_duration(db: Database, client: fakeredis.FakeStrictRedis) -> None:
    assert reconcile_history.last(db) is None
    before = time.monotonic()
    fleet_setup.tick(db)  # SQLite rounds the time of the pass down
    candidate(db, client, "one").run_pass("test")
    wait_until(lambda: age(db) >= 0.5, seconds=10, what="the pass was a while ago")
    last = reconcile_history.last(db)

    assert last is not None
    assert 0.5 <= last.age_seconds <= time.monotonic() - before
    assert last.duration_seconds is not None
    assert json.dumps(last.duration_seconds)


def test_first_turn_stores_what_the_views_read(
    db: Database, client: fakeredis.FakeStrictRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overview, "SMALL_FLEET_NODES", -1)  # some are stored only for a large fleet
    candidate(db, client, "one").turn()

    stored_elsewhere = {
        Subject.WAITING_REPLICAS,
        Subject.BMC_ONLY,
        Subject.CERTIFICATES,
        Subject.BACKUP,
        Subject.OFFSITE,
        Subject.RECOVERY_OBSTACLES,
        Subject.USAGE_RETENTION,
        Subject.STAMP,
        Subject.REPORTED_EVACUATIONS,
        Subject.OVERDUE_CERTIFICATES,
        Subject.LOST_WRITES,
        Subject.STAYING_GUESTS,
        Subject.PAUSE,
        Subject.POWER_DEVICES,
        Subject.RECOVERY_BASIS,
        Subject.NOTIFIED,
        Subject.PROVIDER_DISCOVERY,
        Subject.PROVIDER_TOKENS,
    }
    assert {subject for subject in Subject if summaries.get(db, subject) is None} == stored_elsewhere


@pytest.mark.parametrize(
    ("module", "name"),
    [(rule_check, "store_count"), (exceeded_limits, "store"), (guest_troubles, "store"), (expiring, "store")],
)
def test_scan_that_has_found_a_trouble_is_repeated_within_seconds(
    db: Database, client: fakeredis.FakeStrictRedis, monkeypatch: pytest.MonkeyPatch, module: Any, name: str
) -> None:
    clock = Clock()
    scanned_at = []

    def scan(*_arguments: Any) -> int:
        scanned_at.append(clock.now)
        clock.now += 0.15
        return 1

    monkeypatch.setattr(module, name, scan)
    reconciler = candidate(db, client, "one", clock)
    reconciler.turn()
    clock.now += RECHECK_SECONDS
    reconciler.turn()

    assert len(scanned_at) == 2


def test_event_backlog_is_deleted_within_one_minute(
    db: Database, client: fakeredis.FakeStrictRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "BATCH", 2)
    monkeypatch.setattr(retention, "BATCHES_MAX", 1)
    for _ in range(7):
        db.unit(lambda conn: events.record(conn, "instance", "old", "happened", {}, by=FLEET))
    backdate = Sql("UPDATE events SET at = at - :age_us WHERE object_id = 'old'")
    db.unit(lambda conn: backdate.run(conn, age_us=100 * 86_400 * 1_000_000).rowcount)
    clock = Clock()
    reconciler = candidate(db, client, "one", clock)

    left = []
    for _ in range(5):
        reconciler.turn()
        left.append(len(events.listing(db, "instance", "old")))
        clock.now += 6

    assert left == [5, 3, 1, 0, 0]
