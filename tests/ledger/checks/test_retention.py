"""Retention deletes only old rows, and only under the leader's lease."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from sqlalchemy import Connection

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks import retention
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.history import decisions, usage
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import FLEET
from fleet.model.config.cluster_config import ClusterConfig
from fleet.services.operations.creation.create import Created
from tests.support.databases import time_travel
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup
from tests.support.services.placement_setup import context, create, process

LONG_AGO_SECONDS = 400 * 24 * 3600


def _decision(db: Database, name: str) -> None:
    row = fleet_setup.refused_decision(name)
    db.unit(lambda conn: decisions.insert(conn, row))
    fleet_setup.tick(db)  # so that it is older than a retention of 0 days


def _lease(db: Database) -> leases.LeaderLease:
    lease = leases.acquire(db, "reconciler", "here", 60)
    assert lease is not None
    return lease


def test_decision_is_deleted_after_retention_period(db: Database) -> None:
    _decision(db, "d1")
    decisions.insert_base(db, "b1", None, b"x")
    config = ClusterConfig(decisions_retention_days=0)

    gone = retention.sweep(db, _lease(db), config)

    assert gone["decisions"] == 1
    assert decisions.get(db, "d1") is None
    # The base outlives the decisions that were made on it by a day.
    assert decisions.base(db, "b1") == (b"x",)


def test_recent_rows_are_kept(db: Database) -> None:
    _decision(db, "d1")
    fleet_setup.node(db, cpus=4)

    gone = retention.sweep(db, _lease(db), ClusterConfig())

    assert gone == {
        "decisions": 0,
        "decision_bases": 0,
        "events": 0,
        "instances": 0,
        "audit_entries": 0,
        "idempotency_keys": 0,
        "expired_keys": 0,
        "tasks": 0,
        "fencings": 0,
        "operations": 0,
    }
    assert decisions.get(db, "d1") is not None


def test_cause_of_a_power_off_stays_until_the_stop_is_acknowledged(db: Database) -> None:
    ctx = context(db)
    placement_setup.node(db, ctx, "a")
    uuid = placement_setup.created(ctx).uuid
    fleet_setup.execute(db, "UPDATE instances SET state = 'stopped'")
    lease = _lease(db)

    def kept_after(*messages: str) -> str | None:
        with time_travel.ago(db, LONG_AGO_SECONDS):
            for message in messages:
                db.unit(lambda conn, message=message: events.record(conn, "instance", uuid, message, {}, by=FLEET))
        assert retention.sweep(db, lease, ClusterConfig())["events"] == 2
        return events.unrequested_stop(db, uuid)

    assert kept_after("guest crashed", "instance started", "guest powered itself off") == "guest powered itself off"
    assert kept_after("instance stopped") is None


def test_former_leader_deletes_nothing(db: Database) -> None:
    _decision(db, "d1")
    former = _lease(db)
    leases.drop(db, former)
    _lease(db)

    with pytest.raises(leases.LeaseLost):
        retention.sweep(db, former, ClusterConfig(decisions_retention_days=0))

    assert decisions.get(db, "d1") is not None


def test_keys_and_events_are_deleted_in_batches(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "BATCH", 2)

    def happens(key: str) -> None:
        keyed = Keyed(namespace="ns", key=key, digest="d", status=201)
        db.unit(lambda conn: idempotency.keep(conn, keyed, {}))
        db.unit(lambda conn: events.record(conn, "instance", "i", "happened", {}, by=FLEET))

    with time_travel.ago(db, LONG_AGO_SECONDS):
        for number in range(1, 5):
            happens(f"k{number}")
    happens("k0")

    gone = retention.sweep(db, _lease(db), ClusterConfig())

    assert (gone["idempotency_keys"], gone["events"]) == (4, 4)
    assert idempotency.find(db, "ns", "k0") is not None
    assert len(events.listing(db, "instance", "i")) == 1


def test_retention_does_not_wait_for_rows_locked_by_admission(maria: Database, mariadb_ledger_url: str) -> None:
    config = ClusterConfig(decisions_retention_days=0)
    _decision(maria, "old")
    with time_travel.ago(maria, LONG_AGO_SECONDS):
        maria.unit(lambda conn: events.record(conn, "instance", "i", "happened", {}, by=FLEET))
    lease = _lease(maria)
    with open_transaction(maria) as writing:
        events.record(writing, "instance", "j", "happened", {}, by=FLEET)
        idempotency.keep(writing, Keyed(namespace="ns", key="k", digest="d", status=201), {})
        gone = Other(mariadb_ledger_url, lambda db: retention.sweep(db, lease, config)).result()

        assert gone == {
            "decisions": 1,
            "decision_bases": 0,
            "events": 1,
            "instances": 0,
            "audit_entries": 0,
            "idempotency_keys": 0,
            "expired_keys": 0,
            "tasks": 0,
            "fencings": 0,
            "operations": 0,
        }


def _old_events(db: Database, doublings: int) -> int:
    """Write events older than any retention period; return their count."""
    with time_travel.ago(db, LONG_AGO_SECONDS):
        db.unit(lambda conn: events.record(conn, "instance", "old", "happened long ago", {"figure": 1}, by=FLEET))
    double = """
        INSERT INTO events (object_type, object_id, at, level, message, payload)
        SELECT object_type, object_id, at, level, message, payload FROM events
    """
    for _ in range(doublings):
        fleet_setup.execute(db, double)
    return int(2**doublings)


def _left(db: Database) -> int:
    return int(fleet_setup.rows(db, "SELECT COUNT(*) AS n FROM events WHERE object_id = 'old'")[0]["n"])


def test_backlog_is_deleted_over_several_sweeps_oldest_first(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retention, "BATCH", 10)
    monkeypatch.setattr(retention, "BATCHES_MAX", 5)
    assert _old_events(db, 7) == 128
    lease, config = _lease(db), ClusterConfig(audit_retention_days=36_500)
    oldest = fleet_setup.rows(db, "SELECT id FROM events ORDER BY at LIMIT 1")[0]["id"]

    swept = [retention.sweep(db, lease, config) for _ in range(3)]

    assert [gone["events"] for gone in swept] == [50, 50, 28]
    assert [retention.is_behind(gone) for gone in swept] == [True, True, False]
    assert oldest not in {row["id"] for row in fleet_setup.rows(db, "SELECT id FROM events")}
    assert _left(db) == 0


def test_creates_continue_while_event_backlog_is_deleted(
    maria: Database, mariadb_ledger_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "BATCHES_MAX", 3)
    ctx = context(maria)
    fleet_setup.node(maria, "n", cpus=100_000, cpu_max_per_instance=8, config=ctx.configuration())
    assert _old_events(maria, 12) == 4096
    lease, forget = _lease(maria), retention._delete_events
    made: list[Created] = []

    def deleting(select: Sql, conn: Connection, binds: dict[str, Any]) -> int:
        """Delete a batch and run a create under its locks: the create either finishes or is refused because of them."""
        gone = forget(select, conn, binds)
        if not gone:
            return 0
        outcome = Other(mariadb_ledger_url, lambda db: create(process(db))).result()
        assert isinstance(outcome, Created), outcome
        made.append(outcome)
        return gone

    monkeypatch.setattr(retention, "_delete_events", deleting)
    swept = [retention.sweep(maria, lease, ClusterConfig(audit_retention_days=36_500))["events"] for _ in range(3)]

    assert (swept, _left(maria)) == ([1500, 1500, 1096], 0)
    assert len(made) == 9
    assert set(fleet_setup.charged_to(maria)) == {one.uuid for one in made}
    fleet_setup.assert_exact(maria)


def test_deleted_instances_are_retired_with_their_tags_and_operations(db: Database) -> None:
    ctx = context(db, scheduler_target_load="0")
    placement_setup.node(db, ctx, "a", cpus=40)
    old, recent, waiting, live = (create(ctx, tags={"role": "db"}).uuid for _ in range(4))
    for uuid in (old, recent, waiting):
        fleet_setup.delete(db, uuid)
    fleet_setup.execute(db, "UPDATE instances SET updated_at = 1 WHERE uuid <> :uuid", uuid=recent)
    fleet_setup.execute(db, "UPDATE operations SET updated_at = 1")
    fleet_setup.execute(db, "UPDATE operations SET state = 'done' WHERE instance_uuid <> :uuid", uuid=waiting)

    fleet_setup.execute(db, "INSERT INTO config (name, value, updated_at) VALUES ('retention.notice', 'instances', 1)")
    assert retention.sweep(db, _lease(db), ClusterConfig())["instances"] == 1

    for table, column in (("instances", "uuid"), ("instance_tags", "instance_uuid"), ("operations", "instance_uuid")):
        assert {row[column] for row in fleet_setup.rows(db, f"SELECT * FROM {table}")} == {recent, waiting, live}
    fleet_setup.assert_exact(db)


def test_usage_events_expire_earlier_and_each_event_is_examined_once(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "BATCH", 2)
    monkeypatch.setattr(retention, "BATCHES_MAX", 2)
    for days in (8, 6):
        with time_travel.still(db, now_us(db) - days * retention.DAY_SECONDS * 1_000_000):
            for message in ("kept", "kept", "kept", usage.USAGE, usage.USAGE):
                db.unit(
                    partial(
                        events.record,
                        object_type="instance",
                        object_id="i",
                        message=message,
                        payload={"days": days},
                        by=FLEET,
                    )
                )
    lease = _lease(db)
    config = ClusterConfig(usage_retention_days=7)

    def left(message: str) -> list[int]:
        return [event.payload["days"] for event in events.listing(db, "instance", "i") if event.message == message]

    retention.sweep(db, lease, ClusterConfig())
    assert left(usage.USAGE) == [6, 6, 8, 8]
    swept = [retention.sweep(db, lease, config) for _ in range(3)]
    assert [gone["checked_for_usage"] for gone in swept] == [4, 1, 0]
    assert [retention.is_behind(gone) for gone in swept] == [True, False, False]
    assert left(usage.USAGE) == [6, 6]
    retention.sweep(db, lease, replace(config, usage_retention_days=5))
    retention.sweep(db, lease, replace(config, usage_retention_days=5))
    assert (left(usage.USAGE), len(left("kept"))) == ([], 6)


@pytest.mark.parametrize(("text", "days"), [("events", 30), ("7", 7), ("31", 30)])
def test_usage_events_stay_no_longer_than_other_events(text: str, days: int) -> None:
    config = ClusterConfig.from_mapping({"EVENTS_RETENTION_DAYS": "30", "USAGE_RETENTION_DAYS": text})

    assert config.usage_days == days
    assert ClusterConfig.from_mapping(config.to_mapping()) == config


def test_finished_operations_expire_unless_something_depends_on_them(db: Database) -> None:
    ctx = context(db, scheduler_target_load="0")
    placement_setup.node(db, ctx, "a", cpus=40)
    expiring = ["UPDATE operations SET state = 'done' WHERE uuid = :operation"]
    expiring += [
        f"UPDATE operations SET state = '{state}' WHERE uuid = :operation" for state in ("failed", "cancelled")
    ]
    staying = [
        "UPDATE operations SET finished_at = {now} WHERE uuid = :operation",
        "UPDATE operations SET state = 'pending', finished_at = NULL WHERE uuid = :operation",
        "UPDATE operations SET state = 'failed', kind = 'clean' WHERE uuid = :operation",
        *(f"UPDATE instances SET state = '{state}' WHERE uuid = :instance" for state in ("error", "lost", "deleting")),
        "UPDATE charges SET operation_uuid = :operation WHERE instance_uuid = :instance",
        """INSERT INTO task_moves (task_id, position, instance_uuid, name, namespace, source, state, why, operation_id,
            attempts, retry_at, details)
            VALUES ('t', 0, :instance, '', '', '', 'moving', '', :operation, 1, 0, '{{}}')""",
    ]
    created = {statement: create(ctx) for statement in (*expiring, *staying)}
    fleet_setup.execute(db, "UPDATE instances SET state = 'running'")
    fleet_setup.execute(db, "UPDATE operations SET state = 'done', created_at = 1, finished_at = 2")
    for statement, made in created.items():
        fleet_setup.execute(db, statement, operation=made.operation_id, instance=made.uuid)

    assert retention.sweep(db, _lease(db), ClusterConfig())["operations"] == len(expiring)

    left = {row["uuid"] for row in fleet_setup.rows(db, "SELECT uuid FROM operations")}
    assert [statement for statement, made in created.items() if made.operation_id in left] == staying
