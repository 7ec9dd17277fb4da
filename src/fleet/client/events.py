"""The search that all lists of events share."""

from collections.abc import Iterator
from typing import TypedDict

from fleet.client.records import Event
from fleet.client.session import Session


class EventSearch(TypedDict, total=False):
    limit: int
    newest_first: bool
    level: str
    message: str
    since_seconds: int
    until_seconds: int


def events_of(session: Session, path: str, search: EventSearch) -> Iterator[Event]:
    return map(Event.of, session.iterate(f"{path}/events", **search))
