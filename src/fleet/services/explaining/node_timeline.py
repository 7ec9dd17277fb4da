"""The timeline of a node. Its events are rendered from stored decisions, so that a placement writes no row for it."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.records.events import EVERYTHING, EventFilter, Window
from fleet.ledger.records.history import decisions
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.model.errors import NotFound
from fleet.placement.explain.audit import AuditEvent, events_at, recorded_at
from fleet.placement.formats.record import decode_decision
from fleet.services.base.context import Context
from fleet.services.explaining.decisions import ViewReader, try_replay
from fleet.services.explaining.timeline import NOT_KEPT, TimelinePage
from fleet.services.scheduling.walk_events import is_waived, render

NODE_DECISIONS_MAX: Final = 100  # replayed for one page of a node's timeline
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
    """Return what each decision did with a node (docs/adr/0017). A page that reaches a limit may be short or empty."""
    db = ctx.database
    reader = ViewReader(ctx.database)
    window = wanted.within(cluster.now_us(db)) if wanted.has_window else Window()
    found: list[NodeEvent] = []
    direction = -1 if newest_first else 1
    end = None
    replayed = 0
    for row in _decisions(db, window, after[:2] if after else None, newest_first=newest_first):
        if replayed == NODE_DECISIONS_MAX or (reader.bases_read >= BASES_MAX and row.base_id != reader.base_id):
            return TimelinePage(tuple(found), end)
        common = {"decision": row.id, "instance": row.instance_uuid, "namespace": row.namespace, "reason": row.reason}
        common |= {"outcome": row.outcome, **({"code": row.code} if row.code else {})}
        parts = [
            NodeEvent(row.id, part, row.created_at, replace(event, payload={**common, **event.payload}))
            for part, event in enumerate(_node_events(db, reader, row, node), start=1)
        ][::direction]
        end = f"{row.created_at}.{row.id}.{1 if newest_first else len(parts) + 1}"
        if after and row.id == after[1]:
            # The position's own decision does not count towards the limits, so every page makes progress.
            reader.bases_read = 0
            parts = [entry for entry in parts if direction * entry.part > direction * after[2]]
        else:
            replayed += 1
        found += [entry for entry in parts if wanted.admits(entry.event.level, entry.event.message)]
        if len(found) > limit:
            return TimelinePage(tuple(found[:limit]), found[limit - 1].position)
    return TimelinePage(tuple(found), None)


def _decisions(
    db: Database, window: Window, cursor: tuple[int, str] | None, *, newest_first: bool
) -> Iterator[DecisionRow]:
    """Yield the decisions in order, starting with the cursor's own."""
    last_id = ""
    since = window.since_us
    until = window.until_us
    while True:
        rows = decisions.in_order(
            db, limit=_ROWS_AT_ONCE, newest_first=newest_first, at_least_us=since, at_most_us=until, cursor=cursor
        )
        yield from (row for row in rows if row.id != last_id)
        if len(rows) < _ROWS_AT_ONCE:
            return
        last_id = rows[-1].id
        cursor = (rows[-1].created_at, rows[-1].id)


def _node_events(db: Database, reader: ViewReader, row: DecisionRow, node: str) -> Iterator[AuditEvent]:
    try:
        view = reader.load(row)
    except NotFound:
        yield AuditEvent(NOT_KEPT)
    else:
        if (at := view.frame.nodes.index.get(node)) is not None:
            replayed = try_replay(db, row, view)
            if isinstance(replayed, str):
                yield from recorded_at(decode_decision(row.record), at, node, replayed)
            else:
                yield from events_at(replayed, at)
    yield from (event for event in render(row.walk, {}) if event.payload.get("node") == node)
    if row.outcome == "placed" and row.node == node:
        enforced = not is_waived(row.walk)
        yield AuditEvent("schedule candidate admitted", {"node": node, "enforce_demand": enforced})
