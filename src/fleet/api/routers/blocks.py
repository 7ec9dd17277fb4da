"""`/blocks`: the nodes that fleet keeps on Ceph's blocklist. Admin only."""

from typing import Annotated

from fastapi import Path
from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, ResponseModel, Timestamp, source
from fleet.ledger.nodes import blocks
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.fencing.blocks import BlockState
from fleet.model.input_errors import invalid
from fleet.services.fencing import vouching
from fleet.services.recovery import unblocking

router = make_router("nodes", "/blocks")


class BlockAnswer(ResponseModel):
    name: str = Field(description="of the node; the address, if the ledger knows no such node")
    state: BlockState
    addresses: list[str] = source("all_addresses")
    removed: bool = source("is_removed", description="the node is not registered, so only the admin lifts the block")
    reason: NullIfEmpty = Field(description="what holds up the next state")
    requested_at: Timestamp | None = Field(description="null: fleet has found its entry in Ceph")


class BlocksAnswer(ResponseModel):
    items: list[BlockAnswer]


class LiftBody(StrictModel):
    fenced: bool = Field(
        default=False,
        description="Confirms that the host is off or, without a fence device, has restarted since its block",
    )


@router.get("", operation_id="block_list")
@needs(Permission.READ_CLUSTER)
def list_blocks(ctx: ContextDep) -> BlocksAnswer:
    """List the nodes that fleet keeps on Ceph's blocklist, also removed nodes."""
    return BlocksAnswer(items=[BlockAnswer.of(block) for block in blocks.current(ctx.database)])


@router.post("/{name}/lift", operation_id="block_lift", status_code=202, responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
def lift_block(
    ctx: ContextDep, caller: CallerDep, name: Annotated[str, Path(pattern="^[!-~]{1,63}$")], body: LiftBody
) -> BlockAnswer:
    """Have the reconciler take a removed node off Ceph's blocklist."""
    if not body.fenced:
        raise invalid("fenced", "must be true; power the host off first, or its old guests could write again")
    block = blocks.get(ctx.database, name)
    if block is not None and block.is_removed:
        vouching.require_not_on(ctx, name, caller.by)
    return BlockAnswer.of(unblocking.lift_removed(ctx.database, name, caller.by))
