"""Audit events. Each object has a timeline, and each event is also logged once its transaction has committed."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import structlog
from sqlalchemy import Connection

from fleet.ledger.db.database import Database, after_commit
from fleet.ledger.db.statements import NOW, Batch, Insert, Sql, to_json
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX, Actor, is_routine
from fleet.model.power import power_events
from fleet.telemetry import get_logger

LIST_MAX = 1000
SCANNED_MAX = 10_000  # rows that a search examines for one page
ACTORS_MAX = 50  # a search for more actors than this does not use their index
OBJECT_TYPES = ("instance", "node", "namespace", "claim", "cluster")
SIGN_INS = "sign-ins"  # a timeline of the cluster
ORDER_SLACK_US = 60_000_000  # the orders of ids and of times differ by less: clocks get set, statements overtake
_LOG_FIELDS = {"event", "level", "logger", "timestamp", "exc_info", "stack_info", "stack", "exception"}
_RESERVED = {*_LOG_FIELDS, "object_type", "object_id"}
_log = get_logger(__name__)

INSERT = Insert("""
    INSERT INTO events (object_type, object_id, at, level, message, payload, actor)
    VALUES (:object_type, :object_id, {now}, :level, :message, :payload, :actor)
""")
LAST_BEFORE = Sql("SELECT id FROM events WHERE at < :at ORDER BY at DESC, id DESC LIMIT 1")
FIRST_AFTER = Sql("SELECT id FROM events WHERE at > :at ORDER BY at, id LIMIT 1")
NEXT_ACTOR = Sql("SELECT actor FROM events WHERE actor > :after AND actor < :end ORDER BY actor LIMIT 1")
LATEST_MESSAGE = Sql("""
    SELECT message FROM events WHERE object_type = :object_type AND object_id = :object_id AND message IN :among
    ORDER BY id DESC LIMIT 1
""")
# The rows that an index selects: one timeline, the events of one actor, or all.
_SCOPE = """FROM events WHERE id >= :low AND id <= :high
    [AND object_type = :scope_type AND object_id = :scope_id] [AND actor = :actor]"""
_MATCHING = f"""
    SELECT id AS event_id, object_type, object_id, at, level, message, payload {_SCOPE}
        [AND object_type = :object_type] [AND object_id = :object_id] [AND level = :level]
        [AND message = :message] [AND INSTR(message, :message_prefix) = 1] [AND at >= :since] [AND at <= :until]
        [AND actor IN :by] [AND INSTR(actor, :by_prefix) = 1]
        [AND {{json_text}}(payload, :part_path) = :part_name]
"""
_ORDER = {True: "ORDER BY id DESC", False: "ORDER BY id"}  # by `newest_first`
MATCHING = {newest: Sql(f"{_MATCHING} {order} LIMIT :limit") for newest, order in _ORDER.items()}
SCAN_END = {newest: Sql(f"SELECT id {_SCOPE} {order} LIMIT 1 OFFSET :scanned") for newest, order in _ORDER.items()}


@dataclass(frozen=True, slots=True)
class Event:
    """An event to record. The fields are the arguments of `record`."""

    object_type: str  # one of `OBJECT_TYPES`
    object_id: str
    message: str
    payload: Mapping[str, Any]
    level: str = "info"
    by: Actor = field(kw_only=True)

    def write(self, target: Connection | Batch) -> None:
        record(target, self.object_type, self.object_id, self.message, self.payload, self.level, by=self.by)


@dataclass(frozen=True, slots=True)
class EventView:
    event_id: int
    at_us: int
    level: str
    message: str
    payload: Mapping[str, Any]
    object_type: str
    object_id: str


@dataclass(frozen=True, slots=True)
class EventPage:
    """A page may be short or empty. Only a page without `next_cursor` is the last."""

    events: list[EventView]
    next_cursor: int | None


@dataclass(frozen=True, slots=True)
class Window:
    """A period that includes both ends. None is an open end."""

    since_us: int | None = None
    until_us: int | None = None

    def holds(self, at_us: int) -> bool:
        return (self.since_us is None or at_us >= self.since_us) and (self.until_us is None or at_us <= self.until_us)


class Part(NamedTuple):
    """An object without a timeline of its own, such as a setting. A field of the payload has its name."""

    object_type: str
    object_id: str
    field: str
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EventFilter:
    """Selects events. An empty field matches all."""

    object_type: str = ""
    object_id: str = ""
    named_instances: Sequence[str] = ()  # the uuids of those whose name is `object_id`; they match too
    named_parts: Sequence[Part] = ()  # likewise
    message: str = ""  # a prefix if it ends in `*`
    level: str = ""
    by: str = ""  # a prefix if it ends in `*`; `ci/` means every key of the namespace `ci`
    named_actors: Sequence[str] = ()  # the keys whose name is `by`; they match too
    has_by: bool = False
    since_seconds: int | None = None  # the greatest age, by the database's clock
    until_seconds: int | None = None  # the smallest age

    @property
    def has_window(self) -> bool:
        return self.since_seconds is not None or self.until_seconds is not None

    def within(self, now_us: int) -> Window:
        ages = (self.since_seconds, self.until_seconds)
        return Window(*(None if seconds is None else now_us - seconds * 1_000_000 for seconds in ages))

    def admits(self, level: str, message: str) -> bool:
        if self.level and level != self.level:
            return False
        return message.startswith(self.message[:-1]) if self.message.endswith("*") else self.message in {"", message}


EVERYTHING = EventFilter()


def record(
    target: Connection | Batch,
    object_type: str,
    object_id: str,
    message: str,
    payload: Mapping[str, Any],
    level: str = "info",
    *,
    by: Actor,
) -> None:
    """Write an event in the caller's transaction, and log it after the commit."""
    actor = None if is_routine(by) else by[:ACTOR_CHARACTERS_MAX]
    payload = {**payload, "by": by} if actor else dict(payload)
    row = {"object_type": object_type, "object_id": object_id, "level": level, "message": message}
    INSERT.into(target, row, payload=to_json(payload), actor=actor)
    conn = target.connection if isinstance(target, Batch) else target
    after_commit(conn, partial(log_only, payload=payload, **row))


def log_only(object_type: str, object_id: str, message: str, payload: Mapping[str, Any], level: str = "info") -> None:
    """Log an event without storing it."""
    if structlog.is_configured():
        fields = {f"payload_{name}" if name in _RESERVED else name: value for name, value in payload.items()}
        getattr(_log, level)(message, object_type=object_type, object_id=object_id, **fields)


def listing(db: Database, object_type: str, object_id: str, **paging: Any) -> list[EventView]:
    """Return events of one object. `paging` has the keywords of `search`."""
    return search(db, EventFilter(object_type=object_type, object_id=object_id), **paging).events if object_id else []


def unrequested_stop(db: Database, uuid: str) -> str | None:
    """Return why a stopped guest is off without a request."""
    message: str | None = LATEST_MESSAGE.scalar(db, object_type="instance", object_id=uuid, among=power_events.ALL)
    return message if message in power_events.UNREQUESTED_STOPS else None


def search(
    db: Database, wanted: EventFilter, *, limit: int = 100, newest_first: bool = True, cursor: int | None = None
) -> EventPage:
    """Return the page after `cursor`. It examines at most `SCANNED_MAX` rows, and as many for each named part."""
    limit = min(limit, LIST_MAX)
    with db.read() as conn:
        window = wanted.within(NOW.scalar(conn) if wanted.has_window else 0)
        low = 0
        high = 2**62
        if window.since_us is not None:
            low = LAST_BEFORE.scalar(conn, at=window.since_us - ORDER_SLACK_US) or low
        if window.until_us is not None:
            high = FIRST_AFTER.scalar(conn, at=window.until_us + ORDER_SLACK_US) or high
        if cursor is not None:
            low, high = (low, min(high, cursor - 1)) if newest_first else (max(low, cursor + 1), high)
        scopes, conditions = _plan_search(conn, wanted, window)
        part_scopes = _part_scopes(wanted)
        budgets = [(scope, SCANNED_MAX) for scope in part_scopes]
        # Without conditions every row matches, so the limit alone bounds the scan.
        if any(value is not None for value in conditions.values()):
            budgets += [(scope, SCANNED_MAX // len(scopes)) for scope in scopes]
        edges = []
        for scope, scanned in budgets:
            edges += SCAN_END[newest_first].scalars(conn, **scope, low=low, high=high, scanned=scanned)
        edge = (max if newest_first else min)(edges, default=None)
        if edge is not None:
            low, high = (edge, high) if newest_first else (low, edge)
        values = {**conditions, "low": low, "high": high, "limit": limit + 1, "part_path": None}
        by_id: dict[int, EventView] = {}  # a namespace and one of its keys can have the same name
        for scope in (*scopes, *part_scopes):
            matching = MATCHING[newest_first].load(EventView, conn, **values | scope)
            by_id |= {event.event_id: event for event in matching}
    found = sorted(by_id.values(), key=lambda event: event.event_id, reverse=newest_first)
    return EventPage(found[:limit], found[limit - 1].event_id if len(found) > limit else edge)


def _part_scopes(wanted: EventFilter) -> list[dict[str, Any]]:
    return [
        {"scope_type": kind, "scope_id": object_id, "actor": None, "part_path": f"$.{key}", "part_name": name}
        for kind, object_id, key, name in wanted.named_parts
        if wanted.object_type in {"", kind}
    ]


def _plan_search(conn: Connection, wanted: EventFilter, window: Window) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Split a filter into scopes, which an index serves, and the conditions that are checked row by row."""
    conditions: dict[str, Any] = {
        name: getattr(wanted, name) or None for name in ("object_type", "object_id", "level", "message")
    }
    conditions["by"] = [wanted.by[:ACTOR_CHARACTERS_MAX], *wanted.named_actors] if wanted.by else None
    conditions.update(since=window.since_us, until=window.until_us, message_prefix=None, by_prefix=None)
    if wanted.message.endswith("*"):
        conditions.update(message=None, message_prefix=wanted.message[:-1] or None)
    if wanted.by.endswith(("*", "/")) or (wanted.has_by and not wanted.by):
        conditions.update(by=None, by_prefix=wanted.by.removesuffix("*"))
    if wanted.object_id:
        types = [wanted.object_type] if wanted.object_type else OBJECT_TYPES
        objects = {(object_type, wanted.object_id) for object_type in types}
        if "instance" in types:
            objects.update(("instance", uuid) for uuid in wanted.named_instances)
        timelines = [{"scope_type": kind, "scope_id": object_id, "actor": None} for kind, object_id in sorted(objects)]
        return timelines, {**conditions, "object_type": None, "object_id": None}
    if wanted.by or wanted.has_by:
        prefix = conditions["by_prefix"]
        actors = conditions["by"] if prefix is None else [prefix]
        while prefix is not None and len(actors) <= ACTORS_MAX:
            if (actor := NEXT_ACTOR.scalar(conn, after=actors[-1], end=prefix + "\U0010ffff")) is None:
                break
            actors.append(actor)
        if len(actors) <= ACTORS_MAX:
            scopes = [{"scope_type": None, "actor": actor} for actor in actors if actor]
            return scopes, {**conditions, "by": None, "by_prefix": None}
    return [{"scope_type": None, "actor": None}], conditions
