"""How often each message was ever recorded. The metrics' counters come from this, so they agree across processes.

A tally covers all events up to an id, and is continued from there. The reconciler stores one, so that an API process
that starts does not count the events of three months.
"""

from collections import Counter
from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.capacity.payer import OVER_CLAIM
from fleet.ledger.checks.observed_domains import DESPITE_GUARD
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject

SETTLED_SECONDS = 30  # ids are assigned before the commit, so newer events are counted again each time
IDS_PER_STEP = 100_000

IDS = Sql(f"""
    SELECT (SELECT MIN(id) FROM events) AS oldest, (SELECT MAX(id) FROM events) AS newest, COALESCE(
        (SELECT id FROM events WHERE at < {{now}} - {SETTLED_SECONDS * 1_000_000} ORDER BY id DESC LIMIT 1), 0
    ) AS settled
""")
# Two messages are written to two timelines, and count only on the instance's.
COUNT_EVENTS = f"""SELECT message, COUNT(*) AS events FROM events
    WHERE (object_type = 'instance' OR message NOT IN ('{OVER_CLAIM}', '{DESPITE_GUARD}'))"""
NEW_EVENTS = Sql(f"{COUNT_EVENTS} AND id > :after [AND id <= :up_to] GROUP BY message")
# One statement, so that an event which retention deletes meanwhile counts exactly once.
ALL_EVENTS = Sql(f"""
    {COUNT_EVENTS} AND id <= :up_to GROUP BY message UNION ALL SELECT message, events FROM forgotten_events
""")


class Tally(NamedTuple):
    counts: Counter[str]
    up_to: int  # the last id that it covers


class EventCounts:
    """Keep one for each process. It continues its own tally, or the reconciler's if that is further."""

    def __init__(self) -> None:
        self._tally = Tally(Counter(), -1)

    def read(self, conn: Connection) -> Counter[str]:
        furthest = max(self._tally, _stored(conn), key=lambda tally: tally.up_to)
        self._tally, _ = _advance(conn, furthest, None)
        return self._tally.counts + _count(conn, NEW_EVENTS, after=self._tally.up_to, up_to=None)


def advance_stored(db: Database, lease: leases.LeaderLease) -> bool:
    """Continue the stored tally by one step. Return whether more events wait."""
    with db.read() as conn:
        before = _stored(conn)
        tally, is_behind = _advance(conn, before, IDS_PER_STEP)
    if tally != before:
        leases.under_lease(db, lease, summaries.store, Subject.EVENT_COUNTS, tally._asdict())
    return is_behind


def _stored(conn: Connection) -> Tally:
    stored = summaries.get(conn, Subject.EVENT_COUNTS)
    return Tally(Counter(), -1) if stored is None else Tally(Counter(stored.body["counts"]), stored.body["up_to"])


def _advance(conn: Connection, tally: Tally, ids_max: int | None) -> tuple[Tally, bool]:
    """Count the settled events after a tally. Also return whether `ids_max` has left some out."""
    oldest, newest, settled = IDS.one(conn).values()
    # Otherwise retention has deleted events that the tally lacks, or a backup was restored.
    can_continue = oldest is not None and oldest <= tally.up_to <= newest
    after = tally.up_to if can_continue else oldest or 0
    up_to = settled if ids_max is None else min(settled, after + ids_max)
    if not can_continue:
        tally = Tally(_count(conn, ALL_EVENTS, up_to=up_to), up_to)
    elif up_to > after:
        tally = Tally(tally.counts + _count(conn, NEW_EVENTS, after=after, up_to=up_to), up_to)
    return tally, up_to < settled


def _count(conn: Connection, statement: Sql, **ids: int | None) -> Counter[str]:
    counts = Counter[str]()
    for row in statement.run(conn, ids):
        counts[row.message] += int(row.events)
    return counts
