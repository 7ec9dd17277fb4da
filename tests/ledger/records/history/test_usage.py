"""The hourly events about the memory that guests use."""

from __future__ import annotations

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.events import EventFilter
from fleet.ledger.records.history import usage
from tests.support.databases import time_travel
from tests.support.services.placement_setup import context, created, node


def test_memory_in_use_is_written_once_hour(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "n1")
    old, new = created(ctx).uuid, created(ctx).uuid
    with time_travel.ago(db, 3700):
        assert usage.record(db, {old: (1000, 4096)}) == 1
    with time_travel.ago(db, 200):
        assert usage.record(db, {old: (1100, 4096)}) == 0

    assert usage.record(db, {old: (1200, 4096), new: (300, 2048), "not-an-instance": (1, 1)}) == 2
    assert usage.record(db, {old: (1300, 4096), new: (300, 2048)}) == 0

    found = events.search(db, EventFilter(message=usage.USAGE), limit=10).events
    assert sorted((event.object_id == old, *event.payload.values()) for event in found) == [
        (False, 300, 2048),
        (True, 1000, 4096),
        (True, 1200, 4096),
    ]
    assert {tuple(event.payload) for event in found} == {("rss kb", "actual kb")}


def test_no_query_without_guests(db: Database) -> None:
    db.close()

    assert usage.record(db, {}) == 0


def test_event_in_the_future_holds_up_no_later_one(db):
    ctx = context(db)
    node(db, ctx, "n1")
    uuid = created(ctx).uuid
    with time_travel.ago(db, -10 * usage.USAGE_SECONDS):
        assert usage.record(db, {uuid: (1000, 4096)}) == 1

    assert usage.record(db, {uuid: (1000, 4096)}) == 1
    assert usage.record(db, {uuid: (1000, 4096)}) == 0
