"""The timeline of an instance, with schedule events rendered from stored decisions (docs/adr/0009).

An instance's position is `row.part`. Part 0 is the stored row; parts 1, 2, ... are rendered before it. New rows do not
change positions, so paging in either order neither skips nor repeats an event.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, Generic, NamedTuple, TypeVar

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.ledger.records.events import EVERYTHING, EventFilter, EventView, Window
from fleet.ledger.records.history import decisions
from fleet.ledger.records.history.decisions import DecisionRow
from fleet.model.scheduling.decision import Decision
from fleet.placement.explain import audit
from fleet.placement.explain.audit import AuditEvent
from fleet.placement.formats.record import decode_decision
from fleet.services.base.context import Context
from fleet.services.explaining.decisions import readable_request, try_replay
from fleet.services.scheduling import placed_event
from fleet.services.scheduling.walk_events import FAILED, WAIVED, denials, ending_message, is_waived, render

NOT_KEPT: Final = "schedule events are not kept any more"
ROWS_MAX: Final = 1000  # read for one page
DECISIONS_MAX: Final = 60  # replayed for one page; each takes tens of milliseconds in a large fleet
E = TypeVar("E")


class TimelineEvent(NamedTuple):
    row: int
    part: int
    at_us: int
    event: AuditEvent

    @property
    def position(self) -> str:
        return f"{self.row}.{self.part}"


@dataclass(frozen=True)
class TimelinePage(Generic[E]):
    events: tuple[E, ...]
    next_position: str | None


class RenderedDecision(NamedTuple):
    row: DecisionRow
    events: tuple[AuditEvent, ...]
    decision: Decision | None  # None: it cannot be replayed


def of_decision(ctx: Context, row: DecisionRow, left_out: Sequence[str] = ()) -> RenderedDecision:
    """Render a stored decision: its stages, its tries and, for a refusal, the final event."""
    stored = decode_decision(row.record)
    replayed = try_replay(ctx.database, row)
    decision = None
    over_target = {}
    if isinstance(replayed, str):
        request = readable_request(row.request)
        stages = audit.recorded_events(stored, audit.inputs(request) if request else {"request": row.request}, replayed)
    else:
        decision = replayed
        stages = audit.schedule_events(replayed, left_out)
        over_target = {node: denial for node, denial in audit.demand_denials(decision) if node not in left_out}
    tries = tuple(render(row.walk, over_target))
    if row.outcome != "refused":
        return RenderedDecision(row, stages + tries, decision)
    if stored.outcome == "refused":
        # Any tries belong to earlier attempts, so they come first.
        rendered = tries + stages
        stage = stored.stage
        details = {}
    else:
        refused = denials(row.walk)
        rendered = stages + tries
        stage = "capacity_guard"
        details = {"candidates": list(refused), "denials": refused}
    transient = stored.transient or stage == "capacity_guard"
    payload = {**details, "message": row.summary, "code": row.code, "stage": stage, "transient": transient}
    return RenderedDecision(row, (*rendered, AuditEvent(ending_message(row.code, stage), payload, "warning")), decision)


def refused_create(db: Database, instance_uuid: str, namespace: str | None = None) -> DecisionRow | None:
    """Return the decision that refused to create this instance, if there is one."""
    lines = decisions.listing(db, limit=1, namespace=namespace, instance=instance_uuid, outcome="refused")
    return decisions.get(db, lines[0].id) if lines else None


def of_instance(
    ctx: Context,
    instance_uuid: str,
    *,
    limit: int,
    newest_first: bool,
    after: tuple[int, int] | None = None,
    wanted: EventFilter = EVERYTHING,
    stages: bool = True,
    shown: Callable[[EventView], EventView | None] = lambda row: row,
) -> TimelinePage[TimelineEvent]:
    """Return the page after a position. A page that reaches `ROWS_MAX` or `DECISIONS_MAX` may be short or empty.

    Without `stages`, it has only the stored rows, and no decision is replayed. `shown` changes or drops a stored row.
    """
    window = wanted.within(cluster.now_us(ctx.database)) if wanted.has_window else Window()
    found: list[TimelineEvent] = []
    rendered: dict[str, RenderedDecision | None] = {}
    direction = -1 if newest_first else 1
    end = ""
    rows = 0
    exempt = 0
    for row in filter(None, map(shown, _rows(ctx.database, instance_uuid, min(limit + 1, 200), after, direction))):
        if rows == ROWS_MAX or len(rendered) - exempt >= DECISIONS_MAX:
            return TimelinePage(tuple(found), end)
        parts = _parts(ctx, row, rendered)[::direction] if stages else [_as_stored(row)]
        end = parts[-1].position
        if after and row.event_id == after[0]:
            # The position's own row does not count towards the limits, so every page makes progress.
            exempt = len(rendered)
            # Keep the parts beyond the position. Part 0 is the last of its row.
            parts = [
                entry for entry in parts if direction * (entry.part or math.inf) > direction * (after[1] or math.inf)
            ]
        else:
            rows += 1
        found += [
            entry
            for entry in parts
            if wanted.admits(entry.event.level, entry.event.message) and window.holds(entry.at_us)
        ]
        if len(found) > limit:
            return TimelinePage(tuple(found[:limit]), found[limit - 1].position)
    return TimelinePage(tuple(found), None)


def _rows(db: Database, uuid: str, count: int, after: tuple[int, int] | None, direction: int) -> Iterator[EventView]:
    """Yield the stored rows from the position's own row on. A refused create has none, so it gets a virtual row 0."""
    cursor = after[0] - direction if after and after[0] else None
    while rows := events.listing(db, "instance", uuid, limit=count, newest_first=direction < 0, cursor=cursor):
        yield from rows
        cursor = rows[-1].event_id
    if cursor is None and (refusal := refused_create(db, uuid)):
        yield EventView(0, refusal.created_at, "warning", FAILED, {"decision": refusal.id}, "instance", uuid)


def _as_stored(row: EventView) -> TimelineEvent:
    return TimelineEvent(row.event_id, 0, row.at_us, AuditEvent(row.message, row.payload, row.level))


def _parts(ctx: Context, row: EventView, cache: dict[str, RenderedDecision | None]) -> list[TimelineEvent]:
    """Return the events that are rendered before a row, and then the row."""
    own = AuditEvent(row.message, row.payload, row.level)
    decision_id = row.payload.get("decision")
    before = []
    at_us = row.at_us
    if decision_id and (row.message in {*placed_event.MESSAGES, WAIVED} or row.message.startswith(FAILED)):
        if decision_id not in cache:
            stored = decisions.get(ctx.database, decision_id)
            previous = row.payload.get("previous_node")
            cache[decision_id] = of_decision(ctx, stored, [previous] if previous else []) if stored else None
        rendered = cache[decision_id]
        if rendered is None or rendered.row.instance_uuid != row.object_id:
            before = [AuditEvent(NOT_KEPT, {"decision": decision_id})]
        else:
            before, own = _split_at(own, rendered)
            at_us = min(rendered.row.created_at, at_us)
    parts = [TimelineEvent(row.event_id, part, at_us, event) for part, event in enumerate(before, start=1)]
    return [*parts, TimelineEvent(row.event_id, 0, row.at_us, own)]


def _split_at(stored: AuditEvent, rendered: RenderedDecision) -> tuple[list[AuditEvent], AuditEvent]:
    """Return the rendered events that belong before a stored event, and that event with the replay's figures."""
    before = list(rendered.events)
    if stored.message not in placed_event.MESSAGES:
        # A waiver or refusal is also among the rendered events, where it has more figures.
        place = _waiver_place(before) if stored.message == WAIVED else -1
        return before[:place], replace(before[place], payload={**stored.payload, **before[place].payload})
    if is_waived(rendered.row.walk):  # the waiver's own row shows the earlier events
        before = before[_waiver_place(before) + 1 :]
    if rendered.decision and (use := audit.node_after(rendered.decision, stored.payload.get("node", ""))):
        stored = replace(stored, payload={**stored.payload, **use, "node_used_as_of": "decision"})
    return before, stored


def _waiver_place(rendered: Sequence[AuditEvent]) -> int:
    return max(place for place, event in enumerate(rendered) if event.message == WAIVED)
