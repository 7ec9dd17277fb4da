"""Applies SHOW_NODES_TO_TENANTS=false to the responses that describe placements, and a tag to each refusal."""

import json
from dataclasses import dataclass
from typing import Final

from anyio.to_thread import run_sync
from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from fleet.api.problems import CODE_IN_SCOPE
from fleet.api.tag_view import TagView
from fleet.model.access.permissions import Permission
from fleet.services.scheduling import redaction
from fleet.services.scheduling.redaction import View

VIEWS: Final[dict[str, View]] = {
    "/placements/explain": redaction.decision,
    "/placements/capacity": redaction.capacity,
    "/placements/stages": redaction.whole,  # the same for every cluster
    "/decisions": redaction.page_of(redaction.decision),
    "/decisions/{uuid}": redaction.decision,
    "/decisions/{uuid}/events": redaction.page_of(redaction.event),
    "/instances/{uuid}/events": redaction.page_of(redaction.event),
    "/instances/{uuid}/why": redaction.why,
    "/auth/namespaces/{namespace}/events": redaction.page_of(redaction.event),
    "/sf/instances/{uuid}/events": redaction.whole,  # the route redacts them before it translates them
}
NOTHING: Final = redaction.fields()
"""For a new route that describes placements, until it has its line above."""


@dataclass
class TenantView:
    """Middleware. Authentication must leave the caller in `scope["caller"]`."""

    app: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        start: Message = {}
        view: View | None = None

        async def redacting_send(message: Message) -> None:
            nonlocal start, view
            if message["type"] == "http.response.start":
                view = await _view_for(scope, message["status"])
                if view is not None:
                    start = message  # held back until the new length is known
                    return
            elif view is not None:
                body = await run_sync(_redacted, view, message["body"])
                MutableHeaders(scope=start)["content-length"] = str(len(body))
                await send(start)
                message = {**message, "body": body}
            await send(message)

        await self.app(scope, receive, redacting_send)


def _redacted(view: View, body: bytes) -> bytes:
    return json.dumps(view(json.loads(body))).encode()


def describes_placements(path: str) -> bool:
    return path.startswith(("/decisions", "/placements")) or path.endswith(("/events", "/why"))


async def _view_for(scope: Scope, status: int) -> View | None:
    """Return None if the caller may see the whole response."""
    caller = scope.get("caller")
    if caller is None or caller.may(Permission.SEE_NODES):
        return None
    if caller.rights.tag is not None and status >= 400:  # no route that it may use places a guest
        return TagView.of(scope["app"].state.context.database, caller).problem
    path = scope["route"].path  # the template, because a key or an instance may be called `events`
    may_place = scope["method"] == "POST" or path == "/instances/{uuid}/disks/{name}"
    may_be_refusal = status >= 400 and may_place and path.startswith(("/instances", "/sf/instances"))
    if not (describes_placements(path) or may_be_refusal) or scope.get(CODE_IN_SCOPE) == "database_unavailable":
        return None
    configuration = await run_sync(scope["app"].state.context.configuration)
    if configuration.show_nodes_to_tenants:
        return None
    return redaction.problem if status >= 400 else VIEWS.get(path, NOTHING)
