"""What each stored decision did with one node (docs/adr/0017). A position is `time.decision.part`."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.records import decisions
from fleet.ledger.records.decisions import DecisionRow
from fleet.ledger.records.events import EVERYTHING, EventFilter, Window
from fleet.model.errors import NotFound
from fleet.placement.explain.audit import AuditEvent, events_at, recorded_at
from fleet.placement.storage.record import decode_decision
from fleet.services.context import Context
from fleet.services.explaining import waiver
from fleet.services.explaining.decisions import SnapshotReader, try_replay
from fleet.services.explaining.timeline import NOT_KEPT, TimelinePage
from fleet.services.explaining.walk_events import walk_events

DECISIONS_MAX: Final = 100  # replayed for one page
BASES_MAX: Final = 10  # decoded for one page; a base of 10,000 nodes takes 0.1 s
_ROWS_AT_ONCE: Final = 25


class NodeEvent(NamedTuple):
    decision_id: str
    part: int
    at_us: int
    event: AuditEvent

    @property
    def position(self) -> str:
        return f"{self.at_us}.{self.decision_id}.{self.part}"


def of_node(
    ctx: Context,
    node: str,
    *,
    limit: int,
    newest_first: bool,
    after: tuple[int, str, int] | None = None,
    wanted: EventFilter = EVERYTHING,
) -> TimelinePage[NodeEvent]:
    """Return the page after a position. A page that reaches `DECISIONS_MAX` or `BASES_MAX` may be short or empty."""
    db, reader = ctx.database, SnapshotReader(ctx.database)
    window = wanted.within(cluster.now_us(db)) if wanted.has_window else Window()
    found: list[NodeEvent] = []
    direction, end, replayed = -1 if newest_first else 1, None, 0
    for row in _rows(db, window, after[:2] if after else None, newest_first=newest_first):
        if replayed == DECISIONS_MAX or (reader.bases_read >= BASES_MAX and row.base_id != reader.base_id):
            return TimelinePage(tuple(found), end)
        common = {"decision": row.id, "instance": row.instance_uuid, "namespace": row.namespace, "reason": row.reason}
        common |= {"outcome": row.outcome, **({"code": row.code} if row.code else {})}
        parts = [
            NodeEvent(row.id, part, row.created_at, replace(event, payload={**common, **event.payload}))
            for part, event in enumerate(_events(db, reader, row, node), start=1)
        ][::direction]
        end = f"{row.created_at}.{row.id}.{1 if newest_first else len(parts) + 1}"
        if after and row.id == after[1]:
            # The position's own decision does not count towards the limits, so every page makes progress.
            reader.bases_read = 0
            parts = [one for one in parts if direction * one.part > direction * after[2]]
        else:
            replayed += 1
        found += [one for one in parts if wanted.admits(one.event.level, one.event.message)]
        if len(found) > limit:
            return TimelinePage(tuple(found[:limit]), found[limit - 1].position)
    return TimelinePage(tuple(found), None)


def _rows(db: Database, window: Window, cursor: tuple[int, str] | None, *, newest_first: bool) -> Iterator[DecisionRow]:
    """Yield the decisions in order, starting with the cursor's own."""
    last_id, since, until = "", window.since_us, window.until_us
    while True:
        rows = decisions.in_order(
            db, limit=_ROWS_AT_ONCE, newest_first=newest_first, at_least_us=since, at_most_us=until, cursor=cursor
        )
        yield from (row for row in rows if row.id != last_id)
        if len(rows) < _ROWS_AT_ONCE:
            return
        last_id, cursor = rows[-1].id, (rows[-1].created_at, rows[-1].id)


def _events(db: Database, reader: SnapshotReader, row: DecisionRow, node: str) -> Iterator[AuditEvent]:
    try:
        snapshot = reader.load(row)
    except NotFound:
        yield AuditEvent(NOT_KEPT)
    else:
        if (at := snapshot.frame.roster.index.get(node)) is not None:
            replayed = try_replay(db, row, snapshot)
            if isinstance(replayed, str):
                yield from recorded_at(decode_decision(row.record), at, node, replayed)
            else:
                yield from events_at(replayed, at)
    yield from (event for event in walk_events(row.walk, {}) if event.payload.get("node") == node)
    if row.outcome == "placed" and row.node == node:
        enforced = not waiver.is_waived(row.walk)
        yield AuditEvent("schedule candidate admitted", {"node": node, "enforce_demand": enforced})
