"""`/admin/spawns`: the requests of auto-spawn. Admin only."""

from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp, source
from fleet.ledger.nodes import spawns
from fleet.ledger.nodes.spawns import SpawnState
from fleet.model.access.permissions import Permission

router = make_router("admin", "/admin/spawns")


class SpawnAnswer(ResponseModel):
    """A request for a new node, with the namespace and size of the create that caused it."""

    id: str
    arch: str
    pool: str = Field(description="`regular` or `sleepy`")
    state: SpawnState
    node: str | None
    error: str | None
    namespace: str = source("request.namespace")
    cpus: int = source("request.cpus")
    memory_mb: int = source("request.memory_mb")
    disk_gb: int = source("request.disk_gb", 0)
    requested_at: Timestamp
    deadline_at: Timestamp = Field(description="The time limit of this state; after a failure, the end of the pause")


class SpawnsAnswer(ResponseModel):
    items: list[SpawnAnswer]


@router.get("", operation_id="spawn_list")
@needs(Permission.READ_CLUSTER)
def list_spawns(ctx: ContextDep) -> SpawnsAnswer:
    """List the latest request for a new node in each pool."""
    return SpawnsAnswer(items=[SpawnAnswer.of(spawn) for spawn in spawns.listing(ctx.database)])


@router.delete("/failed", operation_id="spawn_clear_failed", status_code=204, response_class=Response)
@needs(Permission.MANAGE_CLUSTER)
def clear_failed_spawns(ctx: ContextDep, caller: CallerDep) -> None:
    """Forget the failed requests, so that their pools may ask for a node again at once."""
    spawns.clear_failed(ctx.database, by=caller.by)
