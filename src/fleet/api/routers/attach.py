"""The WebSockets of a console and a screen. OpenAPI cannot describe them; docs/reference/console-protocol.md does."""

import json
from contextlib import suppress
from functools import partial
from typing import Final

import anyio
from anyio.to_thread import run_sync
from fastapi import APIRouter, WebSocket, WebSocketDisconnect
from fastapi.security.utils import get_authorization_scheme_param

from fleet.api import problems
from fleet.api.access import needs
from fleet.api.console_relay import ConsoleRelay, ScreenPauses
from fleet.api.dependencies import authenticate, client_address, keeps_access, resolve_instance, uuid_or_name
from fleet.api.metrics import PROBLEMS
from fleet.api.routers.instances import visible_instance
from fleet.api.throttles import AttachedConsoles, ConsoleThreads, OpeningPace
from fleet.ledger.records.instances import InstanceView
from fleet.model.access.permissions import Permission
from fleet.model.errors import FleetError, NoSuch
from fleet.queue.console import SessionKind
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.operations.node.attach import attach, detach
from fleet.telemetry import get_logger

# A browser cannot set a header on a WebSocket, so it offers two subprotocols: this one, and one that holds its token.
# No cookie is accepted, so a page of another origin has nothing to gain, and `Origin` is not checked.
BROWSER_PROTOCOL: Final = "fleet.console"
TOKEN_PROTOCOL_PREFIX: Final = "fleet.token."  # noqa: S105 - no secret
REFUSED_CLOSE_CODE: Final = 4000

router = APIRouter()
_log = get_logger(__name__)


@router.websocket("/instances/{uuid}/console")
@needs(Permission.USE_CONSOLES)
async def attach_console(websocket: WebSocket, uuid: str) -> None:
    await _answer(websocket, uuid, SessionKind.SERIAL)


@router.websocket("/instances/{uuid}/screen")
@needs(Permission.USE_CONSOLES)
async def open_screen(websocket: WebSocket, uuid: str) -> None:
    await _answer(websocket, uuid, SessionKind.SCREEN)


async def _answer(websocket: WebSocket, uuid: str, kind: SessionKind) -> None:
    subprotocol = BROWSER_PROTOCOL if BROWSER_PROTOCOL in websocket.scope["subprotocols"] else None
    try:
        await _serve(websocket, uuid, kind, subprotocol)
    except FleetError as error:
        PROBLEMS.labels(error.code).inc()
        with suppress(OSError, WebSocketDisconnect):  # the client has left
            await _refuse(websocket, error, subprotocol)


async def _refuse(websocket: WebSocket, error: FleetError, subprotocol: str | None) -> None:
    """Send a problem document in place of the handshake. A browser would hide that, so it gets a message."""
    response = problems.of_error(error)
    if subprotocol is None:
        await websocket.send_denial_response(response)
        return
    await websocket.accept(subprotocol)
    await websocket.send_json({"type": "refused", "problem": json.loads(bytes(response.body))})
    await websocket.close(REFUSED_CLOSE_CODE)


def _token_of(websocket: WebSocket) -> str:
    scheme, token = get_authorization_scheme_param(websocket.headers.get("authorization"))
    if scheme.lower() == "bearer":
        return token
    offered: list[str] = websocket.scope["subprotocols"]
    for name in offered:
        if name.startswith(TOKEN_PROTOCOL_PREFIX):
            return name.removeprefix(TOKEN_PROTOCOL_PREFIX)
    return ""


async def _serve(websocket: WebSocket, reference: str, kind: SessionKind, subprotocol: str | None) -> None:
    state = websocket.app.state
    ctx: Context = state.context
    threads: ConsoleThreads = state.console_threads
    pace: OpeningPace = state.opening_pace
    is_screen = kind is SessionKind.SCREEN
    consoles: AttachedConsoles = state.open_screens if is_screen else state.attached_consoles
    token = _token_of(websocket)
    caller = await authenticate(websocket, token)
    with consoles.hold(caller):  # it bounds the openings that wait, and so their pause
        await anyio.sleep(pace.pause_seconds(caller.namespace))
        async with threads.lookups.hold(caller.namespace):
            instance = await run_sync(_find_instance, ctx, caller, reference)
        await websocket.receive()  # the request to connect
        attachment = await threads.run(caller.namespace, instance.node, partial(attach, ctx, caller, instance, kind))
        pace.count(caller.namespace)
        # Tenants read their instances' events, so the address of an admin is only logged.
        _log.info("console.client", session=attachment.session, address=client_address(websocket))
        has_access = partial(keeps_access, websocket, caller, token, instance.uuid)
        pauses = ScreenPauses(
            after_input=partial(state.screen_input_rates.spend, caller.namespace),
            after_output=partial(state.screen_output_rates.spend, caller.namespace),
        )
        relay = ConsoleRelay(websocket, attachment.channel, has_access, pauses if is_screen else None)
        ending = await relay.run(subprotocol)
        await run_sync(detach, ctx, attachment, ending)


def _find_instance(ctx: Context, caller: Caller, reference: str) -> InstanceView:
    try:
        parsed = uuid_or_name(reference)
    except ValueError:
        raise NoSuch("instance") from None
    return visible_instance(ctx, caller, resolve_instance(ctx, caller, parsed))
