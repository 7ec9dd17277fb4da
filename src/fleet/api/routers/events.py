"""The query parameters and response models that all event lists share."""

import json
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, TypeVar

from fastapi import Query
from pydantic import AfterValidator, BeforeValidator, Field, computed_field

from fleet.api.paging import NUMBER, POSITION, Page, Paging
from fleet.api.schemas import ResponseModel, Timestamp, source
from fleet.api.tag_view import TagView
from fleet.ledger.records import events
from fleet.ledger.records.events import EventFilter
from fleet.model.base.timestamps import period_of
from fleet.sentences.events import is_routine, sentence_of
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.explaining import node_timeline, timeline

SECONDS_MAX: Final = 100 * 366 * 86_400
Level = Literal["info", "warning", "error"]
# Rendered events contain Decimals, which pydantic would serialize as strings.
Payload = Annotated[dict[str, Any], BeforeValidator(lambda value: json.loads(json.dumps(value, default=float)))]
A = TypeVar("A", bound=ResponseModel)


def _checked_date(text: str) -> str:
    period_of(text)
    return text


Date = Annotated[str, Field(max_length=40), AfterValidator(_checked_date)]


class EventInWords(ResponseModel):
    """`redaction.event` writes both fields anew for a tenant from whom nodes are hidden."""

    if TYPE_CHECKING:  # each subclass declares them, so that its JSON keeps its order
        level: str
        message: str
        payload: dict[str, Any]

    @computed_field(description="For people; its wording may change")  # type: ignore[prop-decorator]
    @property
    def sentence(self) -> str:
        return sentence_of(self.message, self.payload)

    @computed_field(description="A timeline tells the same without it")  # type: ignore[prop-decorator]
    @property
    def routine(self) -> bool:
        return is_routine(self.level, self.message, self.payload)


class EventAnswer(EventInWords):
    id: int = source("event_id")
    at: Timestamp
    level: str
    message: str
    payload: dict[str, Any]


class RenderedEvent(EventInWords):
    """An event that is rendered from a stored decision."""

    part: int
    at: Timestamp
    level: str
    message: str
    payload: Payload


class TimelineAnswer(RenderedEvent):
    """An event of an instance. `part` 0 is the stored event `id`; parts 1, 2, … are rendered before it."""

    id: int


class ScheduledAnswer(RenderedEvent):
    """How a decision treated a node. `part` numbers the events of one decision."""

    decision_id: str


class EventSearch(Paging):
    newest_first: bool = Field(True, description="false: oldest first")
    level: Level | None = Field(None, description="only this level")
    message: str | None = Field(None, min_length=1, max_length=255, description="only this message, or `prefix*`")
    since_seconds: int | None = Field(None, ge=0, le=SECONDS_MAX, description="maximum age, by the database's clock")
    until_seconds: int | None = Field(None, ge=0, le=SECONDS_MAX, description="minimum age")
    since: Date | None = Field(None, description="from this date or ISO 8601 time on; without a zone, UTC")
    until: Date | None = Field(None, description="up to this time, or to the end of this date")

    def filter(self, **conditions: Any) -> EventFilter:
        paging = {"limit", "cursor", "newest_first"}
        given = self.model_dump(exclude={*paging, "since", "until"}, exclude_none=True, by_alias=True)
        since_us = period_of(self.since).first_us if self.since else None
        until_us = period_of(self.until).last_us if self.until else None
        return EventFilter(**given, **conditions, since_us=since_us, until_us=until_us)

    def stored(self, ctx: Context, model: type[A], **conditions: Any) -> Page[A]:
        return self.matching(ctx, model, self.filter(**conditions))

    def matching(self, ctx: Context, model: type[A], wanted: EventFilter) -> Page[A]:
        """Search the stored events. A page may be short or empty and still have a `next_cursor`."""
        found = events.search(
            ctx.database, wanted, limit=self.limit, newest_first=self.newest_first, cursor=self.number()
        )
        return Page(items=[model.of(event) for event in found.events], next_cursor=found.next_cursor)

    def instance_timeline(self, ctx: Context, caller: Caller, uuid: str, *, stages: bool) -> Page[TimelineAnswer]:
        """A caller with a tag gets no stages, because they name and count the neighbours."""
        cursor = self.match(rf"{NUMBER}(?:\.(\d{{1,6}}))?")
        after = (int(cursor[1]), int(cursor[2] or 0)) if cursor else None
        found = timeline.of_instance(
            ctx,
            uuid,
            limit=self.limit,
            newest_first=self.newest_first,
            after=after,
            wanted=self.filter(),
            stages=stages and caller.rights.tag is None,
            shown=TagView.of(ctx.database, caller).event,
        )
        items = [TimelineAnswer.of(item.event, id=item.row, part=item.part, at=item.at_us) for item in found.events]
        return Page(items=items, next_cursor=found.next_position)

    def node_scheduling(self, ctx: Context, node: str) -> Page[ScheduledAnswer]:
        cursor = self.match(rf"{POSITION}\.(\d{{1,6}})")
        after = (int(cursor[1]), cursor[2], int(cursor[3])) if cursor else None
        found = node_timeline.of_node(
            ctx, node, limit=self.limit, newest_first=self.newest_first, after=after, wanted=self.filter()
        )
        items = [
            ScheduledAnswer.of(item.event, decision_id=item.decision_id, part=item.part, at=item.at_us)
            for item in found.events
        ]
        return Page(items=items, next_cursor=found.next_position)


EventQuery = Annotated[EventSearch, Query()]
