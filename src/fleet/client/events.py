"""The search that all lists of events share."""

from collections.abc import Iterator
from datetime import date
from typing import TypedDict

from fleet.client.records import AuditEvent, Event
from fleet.client.session import Session


class EventSearch(TypedDict, total=False):
    limit: int
    newest_first: bool
    level: str
    message: str
    since_seconds: int
    until_seconds: int
    since: date | str  # a `datetime` without a zone is UTC
    until: date | str  # a date includes its whole day


class AuditSearch(EventSearch, total=False):
    object_type: str
    by: str
    acts: bool  # False adds the events without an author
    sign_ins: bool  # True adds them


def events_of(session: Session, path: str, search: EventSearch) -> Iterator[Event]:
    return map(Event.of, session.iterate(f"{path}/events", **search))


def audit_events(session: Session, name: str | None, search: AuditSearch) -> Iterator[AuditEvent]:
    query: AuditSearch = {"acts": True, **search}
    return map(AuditEvent.of, session.iterate("/admin/events", object_id=name, **query))
