"""The WebSocket of an instance's console. OpenAPI cannot describe it; docs/reference/console-protocol.md does."""

from contextlib import suppress
from functools import partial

from anyio.to_thread import run_sync
from fastapi import APIRouter, WebSocket
from fastapi.security.utils import get_authorization_scheme_param

from fleet.api import problems
from fleet.api.console_relay import ConsoleRelay
from fleet.api.dependencies import NODES_ONLY, authenticate, client_address, resolve_instance, uuid_or_name
from fleet.api.metrics import PROBLEMS
from fleet.api.quotas import AttachedConsoles, ConsoleThreads
from fleet.api.routers.instances import visible_instance
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import FleetError, Forbidden, NoSuch
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.operations.attach import attach, detach
from fleet.telemetry import get_logger

router = APIRouter()
_log = get_logger(__name__)


@router.websocket("/instances/{uuid}/console")
async def attach_console(websocket: WebSocket, uuid: str) -> None:
    """A refusal is a problem document in place of the handshake."""
    try:
        await _serve(websocket, uuid)
    except FleetError as error:
        PROBLEMS.labels(error.code).inc()
        with suppress(OSError):  # the client has left
            await websocket.send_denial_response(problems.of_error(error))


async def _serve(websocket: WebSocket, reference: str) -> None:
    state = websocket.app.state
    ctx: Context = state.context
    threads: ConsoleThreads = state.console_threads
    consoles: AttachedConsoles = state.attached_consoles
    scheme, token = get_authorization_scheme_param(websocket.headers.get("authorization"))
    caller = await authenticate(websocket, token if scheme.lower() == "bearer" else None)
    if caller.node:
        raise Forbidden(NODES_ONLY)
    with consoles.hold(caller):
        async with threads.lookups.hold(caller.namespace):
            instance = await run_sync(_find_instance, ctx, caller, reference)
        await websocket.receive()  # the request to connect
        attachment = await threads.run(caller.namespace, instance.node, partial(attach, ctx, caller, instance))
        # Tenants read their instances' events, so the address of an admin is only logged.
        _log.info("console.client", session=attachment.session, address=client_address(websocket))
        relay = ConsoleRelay(websocket, attachment.channel, partial(state.authenticator.key_is_valid, token))
        ending = await relay.run()
        await run_sync(detach, ctx, attachment, ending)


def _find_instance(ctx: Context, caller: Caller, reference: str) -> InstanceView:
    try:
        parsed = uuid_or_name(reference)
    except ValueError:
        raise NoSuch("instance") from None
    return visible_instance(ctx, caller, resolve_instance(ctx.database, caller, parsed))
