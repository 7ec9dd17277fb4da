"""`/fencings`: runs of the nodes' fence agents. Admin only."""

from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.id_paths import IdPath, resolve_id
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, NullIfRoutine, ResponseModel, Timestamp
from fleet.ledger.nodes import fencings
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.errors import NoSuch
from fleet.model.fencing.fencing import FenceAction, FencingState, Power
from fleet.model.request import Name
from fleet.services.fencing import fence

router = make_router("nodes")


class FenceBody(StrictModel):
    check: bool = Field(
        default=False,
        description="Only read the power state, and test Ceph's blocklist; this fails if a live node reads as off",
    )


class FencingAnswer(ResponseModel):
    id: str
    node: str
    action: FenceAction = Field(
        description="`block`: the node is cut off from Ceph, and may still be on; `read`: to check `fenced` or `lost`"
    )
    automatic: bool
    node_was_missing: bool = Field(description="at the request; fleet then sends no `off` once the node has returned")
    state: FencingState
    reason: NullIfEmpty
    power: Power | None = Field(description="what the agent read last")
    task_id: str | None = Field(description="the evacuation that an automatic fencing started")
    by: NullIfRoutine
    created_at: Timestamp
    finished_at: Timestamp | None


DEFAULT_FENCE = FenceBody()


@router.post("/nodes/{name}/fence", operation_id="node_fence", status_code=202, responses=errors(404))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def fence_node(
    ctx: ContextDep, caller: CallerDep, name: Name, response: Response, body: FenceBody = DEFAULT_FENCE
) -> FencingAnswer:
    """Have the reconciler cut the node's power with its fence agent, or only test the agent. This evacuates nothing."""
    fencing = fence.request(ctx, name, FenceAction.CHECK if body.check else FenceAction.OFF, caller.by)
    response.headers["Location"] = f"/fencings/{fencing.id}"
    return FencingAnswer.of(fencing)


@router.get("/fencings", operation_id="fencing_list")
@needs(Permission.READ_CLUSTER)
def list_fencings(ctx: ContextDep, paging: PagingQuery, node: Name | None = None) -> Page[FencingAnswer]:
    """List fencings and tests of fence agents, newest first."""
    found = fencings.listing(ctx.database, paging.limit + 1, node=node, before=paging.position())
    return paging.page(found, FencingAnswer.of, lambda fencing: f"{fencing.created_at}.{fencing.id}")


@router.get("/fencings/{uuid}", operation_id="fencing_show", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def show_fencing(ctx: ContextDep, uuid: IdPath) -> FencingAnswer:
    """Show a fencing. It has ended unless its state is `requested` or `running`."""
    fencing = fencings.get(ctx.database, resolve_id(ctx, "fencing", uuid))
    if fencing is None:
        raise NoSuch("fencing")
    return FencingAnswer.of(fencing)
