"""Audit events. Each object has a timeline, and each event is also logged once its transaction has committed."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import structlog
from sqlalchemy import Connection

from fleet.ledger.db.database import Database, after_commit
from fleet.ledger.db.statements import NOW, Batch, Insert, Sql, to_json
from fleet.ledger.records.history import event_parts
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX, Actor, is_routine
from fleet.model.power import power_events
from fleet.telemetry import get_logger

LIST_MAX = 1000
SCANNED_MAX = 10_000  # rows that a search examines for one page
ACTORS_MAX = 50  # a search for more actors than this does not use their index
OBJECT_TYPES = ("instance", "node", "namespace", "claim", "cluster")
SIGN_INS = "sign-ins"  # a timeline of the cluster
SIGNED_IN = "signed in"
# Each command signs in. This precedes the actor and the part of a sign-in, so that other searches need not pass them.
SIGN_IN_MARK = "+"
ORDER_SLACK_US = 60_000_000  # the orders of ids and of times differ by less: clocks get set, statements overtake
_LAST_CHARACTER = "\U0010ffff"
_LOG_FIELDS = {"event", "level", "logger", "timestamp", "exc_info", "stack_info", "stack", "exception"}
_RESERVED = {*_LOG_FIELDS, "object_type", "object_id"}
_log = get_logger(__name__)

INSERT = Insert("""
    INSERT INTO events (object_type, object_id, at, level, message, payload, actor, part)
    VALUES (:object_type, :object_id, {now}, :level, :message, :payload, :actor, :part)
""")
LAST_BEFORE = Sql("SELECT id FROM events WHERE at < :at ORDER BY at DESC, id DESC LIMIT 1")
FIRST_AFTER = Sql("SELECT id FROM events WHERE at > :at ORDER BY at, id LIMIT 1")
NEXT_ACTOR = Sql("SELECT actor FROM events WHERE actor > :after AND actor < :end ORDER BY actor LIMIT 1")
HAS_PART = Sql("SELECT 1 FROM events WHERE part = :part LIMIT 1")
LATEST_MESSAGE = Sql("""
    SELECT message FROM events WHERE object_type = :object_type AND object_id = :object_id AND message IN :among
    ORDER BY id DESC LIMIT 1
""")
# The rows that an index selects.
_SCOPES = {
    "timelines": """FORCE INDEX (ix_events_object_type_object_id_id)
        WHERE object_type = :scope_type AND object_id IN :scope_ids""",
    "part": "FORCE INDEX (ix_events_part_id) WHERE part = :part",
    "actor": "WHERE actor = :actor",
    "all": "WHERE 1 = 1",
}
_IN_RANGE = "AND id >= :low AND id <= :high"
_CONDITIONS = """
    [AND object_type = :object_type] [AND level = :level] [AND INSTR(part, :part_prefix) = 1]
    [AND message = :message] [AND INSTR(message, :message_prefix) = 1] [AND at >= :since] [AND at <= :until]
    [AND actor IN :by] [AND (INSTR(actor, :by_prefix) = 1 OR INSTR(actor, :marked_prefix) = 1)]
    [AND message <> :hidden_message]
    [AND ({json_text}(payload, '$.namespace') = :namespace OR (object_type = 'namespace' AND object_id = :namespace)
        OR EXISTS (SELECT 1 FROM instances i WHERE i.uuid = events.object_id AND i.namespace = :namespace)
        OR EXISTS (SELECT 1 FROM former_names f WHERE f.instance_uuid = events.object_id AND f.namespace = :namespace))]
"""
_COLUMNS = "id AS event_id, object_type, object_id, at, level, message, payload"
_ORDER = {True: "ORDER BY id DESC", False: "ORDER BY id"}  # by `newest_first`
MATCHING = {
    (kind, newest): Sql(f"SELECT {_COLUMNS} FROM events {scope} {_IN_RANGE} {_CONDITIONS} {order} LIMIT :limit")
    for kind, scope in _SCOPES.items()
    for newest, order in _ORDER.items()
}
SCAN_END = {
    (kind, newest): Sql(f"SELECT id FROM events {scope} {_IN_RANGE} {order} LIMIT 1 OFFSET :scanned")
    for kind, scope in _SCOPES.items()
    for newest, order in _ORDER.items()
}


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


class _Scope(NamedTuple):
    kind: str  # a key of `_SCOPES`
    values: Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class EventFilter:
    """Selects events. An empty field matches all."""

    object_type: str = ""  # of a timeline, or a kind of part
    object_id: str = ""
    named_instances: Sequence[str] = ()  # the uuids of those whose name is `object_id`; they match too
    named_parts: Mapping[str, str | None] = field(default_factory=dict)  # likewise, each in a namespace or in any
    message: str = ""  # a prefix if it ends in `*`
    level: str = ""
    by: str = ""  # a prefix if it ends in `*`; `ci/` means every key of the namespace `ci`
    named_actors: Sequence[str] = ()  # the keys and people whose name is `by`; they match too
    has_by: bool = False
    sign_ins: bool = True  # False leaves them out, unless `message` asks for them
    since_seconds: int | None = None  # the greatest age, by the database's clock
    until_seconds: int | None = None  # the smallest age
    since_us: int | None = None
    until_us: int | None = None

    @property
    def includes_sign_ins(self) -> bool:
        return self.admits("info", SIGNED_IN) and bool(self.message or self.sign_ins)

    @property
    def has_window(self) -> bool:
        return any(end is not None for end in (self.since_seconds, self.until_seconds, self.since_us, self.until_us))

    def within(self, now_us: int) -> Window:
        starts = [self.since_us, None if self.since_seconds is None else now_us - self.since_seconds * 1_000_000]
        ends = [self.until_us, None if self.until_seconds is None else now_us - self.until_seconds * 1_000_000]
        since_us = max((start for start in starts if start is not None), default=None)
        return Window(since_us, min((end for end in ends if end is not None), default=None))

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
    part = event_parts.part_of(object_type, object_id, message, payload)
    if message == SIGNED_IN:
        actor = actor and _marked(actor)
        part = part and _marked(part)
    INSERT.into(target, row, payload=to_json(payload), actor=actor, part=part)
    conn = target.connection if isinstance(target, Batch) else target
    after_commit(conn, partial(log_only, payload=payload, **row))


def _marked(name: str) -> str:
    return (SIGN_IN_MARK + name)[:ACTOR_CHARACTERS_MAX]


def store(db: Database, event: Event) -> None:
    """Write the event of a request whose work is outside the ledger."""
    db.unit(event.write)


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
    """Return the page after `cursor`. It examines at most `SCANNED_MAX` rows."""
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
        edges = []
        # Without conditions every row matches, so the limit alone bounds the scan.
        has_conditions = any(value is not None for value in conditions.values())
        for kind, selected in scopes:
            if has_conditions or selected.get("namespace"):
                scanned = SCANNED_MAX // len(scopes)
                edges += SCAN_END[kind, newest_first].scalars(conn, **selected, low=low, high=high, scanned=scanned)
        edge = (max if newest_first else min)(edges, default=None)
        if edge is not None:
            low, high = (edge, high) if newest_first else (low, edge)
        values = {**conditions, "low": low, "high": high, "limit": limit + 1}
        by_id: dict[int, EventView] = {}  # a namespace and one of its keys can have the same name
        for kind, selected in scopes:
            matching = MATCHING[kind, newest_first].load(EventView, conn, **{**values, **selected})
            by_id |= {event.event_id: event for event in matching}
    found = sorted(by_id.values(), key=lambda event: event.event_id, reverse=newest_first)
    return EventPage(found[:limit], found[limit - 1].event_id if len(found) > limit else edge)


def _plan_search(conn: Connection, wanted: EventFilter, window: Window) -> tuple[list[_Scope], dict[str, Any]]:
    """Split a filter into scopes, which an index serves, and the conditions that are checked row by row."""
    conditions: dict[str, Any] = dict.fromkeys(("object_type", "part_prefix", "message_prefix", "namespace"))
    conditions.update(level=wanted.level or None, message=wanted.message or None)
    conditions.update(since=window.since_us, until=window.until_us)
    if wanted.message.endswith("*"):
        conditions.update(message=None, message_prefix=wanted.message[:-1] or None)
    any_author = dict.fromkeys(("by", "by_prefix", "marked_prefix", "hidden_message"))
    author: dict[str, Any] = {
        **any_author,
        "hidden_message": None if wanted.sign_ins or wanted.message else SIGNED_IN,
    }
    if wanted.by.endswith(("*", "/")) or (wanted.has_by and not wanted.by):
        prefix = wanted.by.removesuffix("*")
        author.update(by_prefix=prefix, marked_prefix=_marked(prefix))
    elif wanted.by:
        author["by"] = _with_sign_ins(wanted, [wanted.by[:ACTOR_CHARACTERS_MAX], *wanted.named_actors])
    if wanted.object_id:
        return _scopes_of_object(conn, wanted), conditions | author
    if wanted.object_type in OBJECT_TYPES:
        conditions["object_type"] = wanted.object_type
    elif wanted.object_type:
        conditions["part_prefix"] = event_parts.part(wanted.object_type, "")
    if wanted.message == SIGNED_IN and not wanted.by:
        return [_Scope("timelines", {"scope_type": "cluster", "scope_ids": [SIGN_INS]})], conditions | author
    if wanted.by or wanted.has_by:
        actors = author["by"] or _actors_from(conn, author["by_prefix"], with_sign_ins=wanted.includes_sign_ins)
        if len(actors) <= ACTORS_MAX:
            return [_Scope("actor", {"actor": actor}) for actor in actors], conditions | any_author
    return [_Scope("all", {})], conditions | author


def _with_sign_ins(wanted: EventFilter, names: Sequence[str]) -> list[str]:
    return [*names, *map(_marked, names)] if wanted.includes_sign_ins else list(names)


def _actors_from(conn: Connection, prefix: str, *, with_sign_ins: bool) -> list[str]:
    """Return those that begin with `prefix`, but at most one more than `ACTORS_MAX`."""
    ranges = [(prefix or SIGN_IN_MARK + _LAST_CHARACTER, prefix + _LAST_CHARACTER)]
    if with_sign_ins:
        ranges.append((_marked(prefix), _marked(prefix) + _LAST_CHARACTER))
    actors = [start for start, _ in ranges] if prefix else []
    for start, end in ranges:
        actor = NEXT_ACTOR.scalar(conn, after=start, end=end)
        while actor is not None and len(actors) <= ACTORS_MAX:
            actors.append(actor)
            actor = NEXT_ACTOR.scalar(conn, after=actor, end=end)
    return actors


def _scopes_of_object(conn: Connection, wanted: EventFilter) -> list[_Scope]:
    scopes = []
    for object_type in OBJECT_TYPES:
        if wanted.object_type in {"", object_type}:
            # With one id, the index also gives the order.
            ids = wanted.named_instances if object_type == "instance" and wanted.named_instances else [wanted.object_id]
            scopes.append(_Scope("timelines", {"scope_type": object_type, "scope_ids": ids}))
    on_timelines = None if wanted.object_type in {"", *event_parts.KINDS} else wanted.object_type
    for part, namespace in wanted.named_parts.items():
        # The scopes share the rows that a page may examine, so empty ones are left out.
        stored = [name for name in _with_sign_ins(wanted, [part]) if HAS_PART.first(conn, part=name)]
        values = {"namespace": namespace, "object_type": on_timelines}
        scopes += [_Scope("part", {**values, "part": name}) for name in stored]
    return scopes
