"""Applies SHOW_NODES_TO_TENANTS=false to the responses that describe placements."""

import json
from dataclasses import dataclass

from anyio.to_thread import run_sync
from starlette.datastructures import MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from fleet.services.scheduling.redaction import hide_nodes


@dataclass
class TenantView:
    """Middleware. Authentication must leave the caller in `scope["caller"]`."""

    app: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        held: list[Message] = []

        async def redacting_send(message: Message) -> None:
            if message["type"] == "http.response.start" and await _must_hide(scope, message["status"]):
                held.append(message)
                return
            if held:
                body = await run_sync(lambda: json.dumps(hide_nodes(json.loads(message["body"]))).encode())
                MutableHeaders(scope=held[0])["content-length"] = str(len(body))
                await send(held[0])
                message = {**message, "body": body}
            await send(message)

        await self.app(scope, receive, redacting_send)


async def _must_hide(scope: Scope, status: int) -> bool:
    caller = scope.get("caller")
    if caller is None or caller.is_admin:
        return False
    path = scope["route"].path  # the template, because a key or an instance may be called `events`
    explains = path.startswith(("/decisions", "/placements")) or path.endswith(("/events", "/why"))
    may_be_refusal = status >= 400 and scope["method"] == "POST" and path.startswith("/instances")
    if not (explains or may_be_refusal) or scope.get("fleet.problem") == "database_unavailable":
        return False
    return not (await run_sync(scope["app"].state.context.configuration)).show_nodes_to_tenants
