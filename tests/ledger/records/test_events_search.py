"""Event search: filters, pages without gaps or duplicates, and bounded work per page."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import events
from fleet.ledger.records.events import EventFilter, EventPage, EventView
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup


def written(db: Database, *rows: tuple[str, str, str, str, str]) -> None:
    """Write events: object type, object id, message, level, by."""

    def work(conn: Any) -> None:
        for object_type, object_id, message, level, by in rows:
            events.record(conn, object_type, object_id, message, {"figure": 1}, level, by=by)

    db.unit(work)


@pytest.fixture
def trail(db: Database) -> Database:
    """Six events of five objects."""
    written(
        db,
        ("namespace", "a", "key created", "info", "system/admin"),
        ("namespace", "b", "key created", "info", "b/own"),
        ("instance", "i", "instance placed", "info", ""),
        ("instance", "i", "instance place%_ment denied", "warning", ""),
        ("node", "n", "node cordoned", "info", "system/admin"),
        ("cluster", "reconciler", "reconcile pass failed", "error", ""),
    )
    return db


def messages(page: EventPage) -> list[str]:
    return [event.message for event in page.events]


@pytest.mark.parametrize(
    ("wanted", "expected"),
    [
        (EventFilter(), 6),
        (EventFilter(object_type="namespace"), 2),
        (EventFilter(object_type="namespace", object_id="a"), 1),
        (EventFilter(object_id="i"), 2),
        (EventFilter(message="key created"), 2),
        (EventFilter(message="key"), 0),
        (EventFilter(message="key*"), 2),
        (EventFilter(message="instance place*"), 2),
        (EventFilter(message="instance place%*"), 1),
        (EventFilter(message="instance place_*"), 0),
        (EventFilter(message="KEY*"), 0),
        (EventFilter(message="*"), 6),
        (EventFilter(level="warning"), 1),
        (EventFilter(by="system/admin"), 2),
        (EventFilter(by="system/admin", object_type="node"), 1),
        (EventFilter(by="nobody/here"), 0),
        (EventFilter(by="system/"), 2),
        (EventFilter(by="system"), 0),
        (EventFilter(by="SYSTEM/"), 0),
        (EventFilter(by="syst_m/"), 0),
        (EventFilter(by="/"), 0),
        (EventFilter(by="sys*"), 2),
        (EventFilter(by="system/adm*"), 2),
        (EventFilter(by="b/*", message="key*"), 1),
        (EventFilter(by="*"), 3),
        (EventFilter(has_by=True), 3),
    ],
)
def test_filters_select_matching_events(trail: Database, wanted: EventFilter, expected: int) -> None:
    assert len(events.search(trail, wanted).events) == expected


def test_events_name_their_object(trail: Database) -> None:
    (event,) = events.search(trail, EventFilter(message="node cordoned")).events

    assert (event.object_type, event.object_id, event.level) == ("node", "n", "info")
    assert event.payload == {"figure": 1, "by": "system/admin"}


def test_time_window_is_relative_to_database_clock(db: Database) -> None:
    for message, hours in (("key created", 5), ("instance placed", 3), ("node cordoned", 0)):
        with time_travel.ago(db, hours * 3600):
            written(db, ("namespace", "a", message, "info", ""))

    def found(**window: int) -> set[str]:
        return {event.message for event in events.search(db, EventFilter(**window)).events}  # type: ignore[arg-type]

    assert found(until_seconds=3600) == {"instance placed", "key created"}
    assert found(until_seconds=4 * 3600) == {"key created"}
    assert found(since_seconds=4 * 3600, until_seconds=2 * 3600) == {"instance placed"}
    assert "key created" not in found(since_seconds=4 * 3600)
    assert "node cordoned" in found(since_seconds=1800)
    assert found(until_seconds=9 * 3600) == set()


def test_time_window_tolerates_slightly_out_of_order_ids(db: Database) -> None:
    with time_travel.still(db) as now:
        written(db, *[("node", "n", "in time", "info", "")] * 5)
    with time_travel.still(db, now - 30_000_000):
        written(db, ("node", "n", "committed late", "info", ""))

    with time_travel.still(db, now):
        assert messages(events.search(db, EventFilter(until_seconds=20))) == ["committed late"]
        assert messages(events.search(db, EventFilter(since_seconds=20))) == ["in time"] * 5


def paged(db: Database, wanted: EventFilter, limit: int, *, newest_first: bool) -> tuple[list[EventView], int]:
    found: list[EventView] = []
    cursor, pages = None, 0
    while True:
        page = events.search(db, wanted, limit=limit, newest_first=newest_first, cursor=cursor)
        found += page.events
        pages += 1
        if page.next_cursor is None:
            return found, pages
        assert page.next_cursor != cursor
        cursor = page.next_cursor


@pytest.mark.matrix(for_each="db_url")
@pytest.mark.parametrize("limit", [1, 2, 5, 100])
@pytest.mark.parametrize("scanned", [1, 3, 7, 1000])
@pytest.mark.parametrize(
    "wanted", [EventFilter(), EventFilter(level="warning"), EventFilter(object_type="instance", object_id="i7")]
)
def test_pages_list_each_match_once_in_both_orders(
    db: Database, monkeypatch: pytest.MonkeyPatch, limit: int, scanned: int, wanted: EventFilter
) -> None:
    rows = [("instance", f"i{at % 10}", "m", "warning" if at % 4 == 0 else "info", "") for at in range(30)]
    written(db, *rows)
    monkeypatch.setattr(events, "SCANNED_MAX", scanned)

    oldest, _ = paged(db, wanted, limit, newest_first=False)
    newest, _ = paged(db, wanted, limit, newest_first=True)

    expected = {"": 30, "warning": 8}[wanted.level] if not wanted.object_id else 3
    assert len(oldest) == expected
    assert [event.event_id for event in oldest] == sorted(event.event_id for event in oldest)
    assert newest == oldest[::-1]


def test_page_scans_bounded_range_and_returns_cursor(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    written(db, ("instance", "i", "rare", "error", ""), *[("instance", "i", "often", "info", "")] * 30)
    monkeypatch.setattr(events, "SCANNED_MAX", 10)

    first = events.search(db, EventFilter(message="rare"))
    found, pages = paged(db, EventFilter(message="rare"), 100, newest_first=True)

    assert (first.events, first.next_cursor is None) == ([], False)
    assert [event.message for event in found] == ["rare"]
    assert pages == 3


DONE = (*("ci/a", "ci/b", "", "cj/a", "ci", ""), *("ci/a", "CI/a", "ci0", "ctl:ann@host"))


@pytest.mark.system
@pytest.mark.parametrize("limit", [1, 3, 100])
@pytest.mark.parametrize("most", [(1, 50), (7, 50), (1000, 50), (7, 2), (7, 0)])
@pytest.mark.parametrize(
    ("wanted", "expected"),
    [
        (EventFilter(by="ci/a"), 6),
        (EventFilter(by="ci/"), 9),
        (EventFilter(by="c*"), 21),
        (EventFilter(has_by=True), 24),
        (EventFilter(by="ci/", level="warning"), 3),
        (EventFilter(by="*", object_type="instance", object_id="i1"), 6),
    ],
)
@pytest.mark.matrix
def test_actor_filter_pages_list_each_match_once_in_both_orders(
    db: Database, monkeypatch: pytest.MonkeyPatch, limit: int, most: tuple[int, int], wanted: EventFilter, expected: int
) -> None:
    rows = [
        ("instance", f"i{at % 4}", "m", "warning" if at % 2 else "info", by)
        for at, by in enumerate([*DONE, *DONE, *DONE])
    ]
    written(db, *rows)
    monkeypatch.setattr(events, "SCANNED_MAX", most[0])
    monkeypatch.setattr(events, "ACTORS_MAX", most[1])

    oldest, _ = paged(db, wanted, limit, newest_first=False)
    newest, _ = paged(db, wanted, limit, newest_first=True)

    assert len(oldest) == expected
    assert [event.event_id for event in oldest] == sorted({event.event_id for event in oldest})
    assert newest == oldest[::-1]


def test_actor_filter_uses_index(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """No table scan: events with another actor or with none are never read."""
    monkeypatch.setattr(events, "SCANNED_MAX", 10)
    written(db, ("node", "n", "m", "info", "ci/a"), ("node", "n", "m", "info", "ci/b"))
    written(db, *[("node", "n", "m", "info", "system/admin"), ("instance", "i", "m", "info", "")] * 500)
    if not db.is_sqlite:
        # The server updates index statistics in the background; the plan must not depend on that timing.
        fleet_setup.rows(db, "ANALYZE TABLE events")
    for newest_first in (False, True):
        for wanted in (
            EventFilter(by="ci/a"),
            EventFilter(by="ci/*", message="m"),
            EventFilter(by="ci/", level="info"),
        ):
            page = events.search(db, wanted, newest_first=newest_first)
            assert (len(page.events), page.next_cursor) == (1 if wanted.by == "ci/a" else 2, None)
        for plan in (
            explained(db, events.MATCHING["actor", newest_first]),
            explained(db, events.MATCHING["actor", newest_first], message="m"),
            explained(db, events.SCAN_END["actor", newest_first]),
        ):
            assert "ix_events_done_by_id" in plan, plan
            assert "filesort" not in plan, plan
            assert "B-TREE" not in plan, plan
    assert "ix_events_done_by_id" in explained(db, events.NEXT_ACTOR)


def explained(db: Database, statement: Sql, message: str | None = None) -> str:
    """Return the server's query plan."""
    binds = {"actor": "ci/a", "message": message, "low": 0, "high": 2**62, "limit": 101, "scanned": 10_000}
    binds |= {"after": "ci/", "end": "ci/z"}
    how = "EXPLAIN QUERY PLAN" if db.is_sqlite else "EXPLAIN"
    with db.read() as conn:
        text, binds = statement.prepare(conn.dialect.name, defaultdict(lambda: None, binds))
        return str(conn.exec_driver_sql(f"{how} {text}", binds).mappings().all())


def test_new_events_do_not_shift_pages(trail: Database) -> None:
    first = events.search(trail, EventFilter(), limit=2)
    written(trail, ("node", "n", "later", "info", ""))
    rest = events.search(trail, EventFilter(), cursor=first.next_cursor)

    assert [*messages(first), *messages(rest)].count("later") == 0
    assert len(first.events) + len(rest.events) == 6
