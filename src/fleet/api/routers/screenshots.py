"""`/instances/{uuid}/screenshot` and `/instances/{uuid}/keys`: a guest's screen without a viewer."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Final

from anyio import CancelScope, CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Query, Request
from fastapi.security.utils import get_authorization_scheme_param
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath, keeps_access
from fleet.api.overload import release_place
from fleet.api.problems import errors
from fleet.api.routers.instances import visible_instance
from fleet.api.routing import make_router
from fleet.api.snapshot_streams import BINARY
from fleet.api.throttles import ScreenRequests
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.console import keyboard
from fleet.model.console.keyboard import KeyPress
from fleet.model.errors import DatabaseUnavailable, Forbidden
from fleet.services.access.authentication import CACHE_SECONDS
from fleet.services.access.caller import Caller
from fleet.services.operations.node.keys import Typing
from fleet.services.operations.node.screenshot import take_screenshot

PNG: Final = "image/png"
# Generators of clients know no image types, so the picture is offered as plain bytes too.
PICTURE_CONTENT: Final = {kind: {"schema": {"type": "string", "format": "binary"}} for kind in (PNG, BINARY)}
HEADS_MAX: Final = 64
KEY_ENDED: Final = "the key was revoked or has expired, or the guest has lost its tag"
PICTURE_HEADERS: Final = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}

router = make_router("instances", "/instances")


class KeysBody(StrictModel):
    text: str = Field(
        "",
        repr=False,
        description=f"Typed first, for a US layout; `\\n` is Enter. At most {keyboard.PRESSES_MAX} key presses in all",
    )
    keys: list[Annotated[str, Field(max_length=100)]] = Field(
        [], max_length=keyboard.PRESSES_MAX, repr=False, description="Pressed in turn, each like `f2` or `ctrl-alt-del`"
    )
    interval_ms: int = Field(
        keyboard.INTERVAL_MS_DEFAULT,
        ge=keyboard.INTERVAL_MS_MIN,
        le=keyboard.INTERVAL_MS_MAX,
        description="The pause after each press; a busy node lengthens it",
    )


@router.get(
    "/{uuid}/screenshot",
    operation_id="instance_screenshot",
    response_class=Response,
    responses={
        200: {"description": "The picture", "content": PICTURE_CONTENT},
        **errors(404, 409),
    },
)
@needs(Permission.USE_CONSOLES)
async def screenshot(
    request: Request,
    ctx: ContextDep,
    caller: CallerDep,
    uuid: InstancePath,
    head: Annotated[int, Query(ge=1, le=HEADS_MAX, description="which monitor, if the guest has several")] = 1,
) -> Response:
    """Take a picture of the screen of a running or paused guest. An open viewer stays connected."""
    limits: ScreenRequests = request.app.state.screenshots
    with limits.admit(caller):
        release_place(request.scope)
        async with limits.threads.lookups.hold(caller.namespace):
            view = await run_sync(visible_instance, ctx, caller, uuid)
        take = partial(take_screenshot, ctx, caller, view, head)
        picture = await limits.threads.run(caller.namespace, view.node, take)
    if not await run_sync(_access_check(request, caller, uuid)):  # the request may have waited for its turn
        raise Forbidden(KEY_ENDED)
    media_type = BINARY if request.headers.get("accept") == BINARY else PNG
    return Response(picture, media_type=media_type, headers=PICTURE_HEADERS)


@router.post("/{uuid}/keys", operation_id="instance_keys", status_code=204, responses=errors(404, 409))
@needs(Permission.USE_CONSOLES)
async def keys(request: Request, ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: KeysBody) -> None:
    """Type a text, then press keys, on a running guest's keyboard. The answer comes after the last press.

    Closing the connection stops the typing. If it stops halfway, the 409 has the count of finished presses as
    `pressed`. After any other refusal, nothing was typed.
    """
    presses = keyboard.key_presses(body.text, body.keys, body.interval_ms)
    limits: ScreenRequests = request.app.state.typings
    with limits.admit(caller):
        release_place(request.scope)
        async with limits.threads.lookups.hold(caller.namespace):
            view = await run_sync(visible_instance, ctx, caller, uuid)
        begin = partial(Typing, ctx, caller, view, body.interval_ms)
        typing = await limits.threads.run(caller.namespace, view.node, begin)
        thread = CapacityLimiter(1)  # a long text must not hold one of the common threads
        try:
            await _press_all(request, typing, presses, thread, _access_check(request, caller, uuid))
        finally:
            with CancelScope(shield=True):
                await run_sync(typing.close, limiter=thread)


async def _press_all(
    request: Request,
    typing: Typing,
    presses: Sequence[KeyPress],
    thread: CapacityLimiter,
    has_access: Callable[[], bool],
) -> None:
    """As on a console, no key is pressed once a revocation has answered."""
    checked_until = 0.0
    for press in presses:
        if await request.is_disconnected():
            raise typing.interrupted("the client has left")
        if time.monotonic() >= checked_until:
            checked_until = time.monotonic() + CACHE_SECONDS
            try:
                is_valid = await run_sync(has_access, limiter=thread)
            except DatabaseUnavailable as error:
                raise typing.interrupted("the key cannot be checked, because the database does not answer") from error
            if not is_valid:
                raise typing.interrupted(KEY_ENDED)
        await run_sync(typing.press, press, limiter=thread)


def _access_check(request: Request, caller: Caller, uuid: str) -> Callable[[], bool]:
    _, token = get_authorization_scheme_param(request.headers.get("authorization"))
    return partial(keeps_access, request, caller, token, uuid)
