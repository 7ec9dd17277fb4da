"""The newest events of an instance or a node."""

from collections.abc import Callable
from datetime import datetime
from typing import Annotated, Any, Final

from pydantic import AfterValidator, Field
from starlette.responses import Response

from fleet.api.paging import Page
from fleet.api.routers.events import EventSearch
from fleet.api.schemas import json_response
from fleet.model.body_problems import StrictModel
from fleet.model.input_errors import invalid
from fleet.services.scheduling import redaction

EVENT_TYPE: Final = "audit"
PAGES_MAX: Final = 4  # a page of a timeline can be short, if it takes many decisions to render


def _only_audit(event_type: str) -> str:
    if event_type != EVENT_TYPE:
        raise ValueError(f"all events of fleet have the type {EVENT_TYPE}")
    return event_type


class EventOptions(StrictModel):
    event_type: Annotated[str, AfterValidator(_only_audit)] = EVENT_TYPE
    limit: int = Field(100, ge=1, le=1000, strict=False)  # the command line sends a string


NEWEST: Final = EventOptions()


def events_response(
    read: Callable[[EventSearch], Page[Any]], options: EventOptions, *, hide_nodes: bool = False
) -> Response:
    found: list[dict[str, Any]] = []
    cursor = None
    for _ in range(PAGES_MAX):
        page = read(EventSearch(limit=options.limit - len(found), cursor=cursor))
        found += [item.model_dump(mode="json") for item in page.items]
        cursor = page.next_cursor
        if cursor is None or len(found) == options.limit:
            return json_response([_document(redaction.event(event) if hide_nodes else event) for event in found])
    raise invalid("limit", f"only the newest {len(found)} of these events can be read at once")


def _document(event: dict[str, Any]) -> dict[str, Any]:
    return {
        "timestamp": datetime.fromisoformat(event["at"]).timestamp(),
        "event_type": EVENT_TYPE,
        "fqdn": event["payload"].get("node") or "",
        "duration": None,
        "level": event["level"],
        "message": event["message"],
        "extra": event["payload"],
    }
