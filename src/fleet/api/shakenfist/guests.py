"""The power and the console log of a guest under `/sf`."""

from functools import partial
from typing import Final

from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field
from starlette.responses import PlainTextResponse, Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath
from fleet.api.routers import instances as own
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.api.shakenfist import PREFIX
from fleet.api.shakenfist.waiting import WAIT_SECONDS_MAX, wait_for
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.operations.node.node_queries import LIMIT_MAX
from fleet.services.operations.power.power import change_power

router = make_router("shakenfist", PREFIX + "/instances/{uuid}")
CONSOLE_BYTES_MAX: Final = 2**20
CONSOLE_READS_MAX: Final = 2 * CONSOLE_BYTES_MAX // LIMIT_MAX  # a node may send short parts
WHOLE_LOG: Final = -1


class ConsoleOptions(StrictModel):
    length: int = Field(10_240, ge=WHOLE_LOG, le=CONSOLE_BYTES_MAX)


LAST_LINES: Final = ConsoleOptions()


async def _change_power(ctx: Context, caller: Caller, uuid: str, kind: OperationKind, *, force: bool) -> Response:
    """Answer when the node has done it. The client does not wait by itself, and its next call expects the result."""
    accepted = await run_sync(partial(change_power, ctx, uuid, caller.home, kind, force=force, by=caller.by))
    if accepted.operation_id is None or await wait_for(ctx.database, [accepted.operation_id]):
        return json_response(None)
    command = f"fleet operation show {accepted.operation_id}"
    raise Conflict(f"the {kind} has not finished within {WAIT_SECONDS_MAX} s and goes on; see `{command}`")


@router.post("/poweron")
@needs(Permission.CHANGE_POWER)
async def power_on(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> Response:
    return await _change_power(ctx, caller, uuid, OperationKind.START, force=False)


@router.post("/poweroff")
@needs(Permission.CHANGE_POWER)
async def power_off(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> Response:
    """Cut the power, as Shaken Fist does."""
    return await _change_power(ctx, caller, uuid, OperationKind.STOP, force=True)


@router.post("/reboothard")
@needs(Permission.CHANGE_POWER)
async def reboot_hard(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> Response:
    return await _change_power(ctx, caller, uuid, OperationKind.REBOOT, force=True)


@router.post("/rebootsoft")
@needs(Permission.CHANGE_POWER)
def reboot_soft(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> Response:
    """This does not wait, because the guest decides how long it takes."""
    change_power(ctx, uuid, caller.home, OperationKind.REBOOT, by=caller.by)
    return json_response(None)


@router.get("/consoledata")
@needs(Permission.USE_CONSOLES)
async def console_data(
    request: Request, ctx: ContextDep, caller: CallerDep, uuid: InstancePath, options: ConsoleOptions = LAST_LINES
) -> Response:
    """Return the last `length` bytes of the log."""
    wanted = CONSOLE_BYTES_MAX + 1 if options.length == WHOLE_LOG else options.length
    content = b""
    offset = -wanted
    for _ in range(CONSOLE_READS_MAX):
        if len(content) >= wanted:
            break
        part = await own.console(request, ctx, caller, uuid, offset, LIMIT_MAX)
        if not part.content:
            break
        content += part.content.encode()
        offset = part.next_offset
    if options.length == WHOLE_LOG and len(content) > CONSOLE_BYTES_MAX:
        raise Conflict(
            f"the log is longer than {CONSOLE_BYTES_MAX} bytes; give a length, or use `fleet instance console`"
        )
    return PlainTextResponse(content[-wanted:])
