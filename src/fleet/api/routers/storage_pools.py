"""`/storage-pools`. A tenant cannot read the nodes, but must know which pools a request can name."""

from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.paging import Page
from fleet.api.read_only import reads_only
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel
from fleet.ledger.nodes import supplies
from fleet.model.disks import DEFAULT_POOL
from fleet.model.storage_pools import pool_of

router = make_router("instances", "/storage-pools")


class StoragePoolAnswer(ResponseModel):
    name: str


@router.get("", operation_id="storage_pool_list")
@reads_only
def list_pools(ctx: ContextDep, caller: CallerDep) -> Page[StoragePoolAnswer]:
    """List the storage pools that at least one node has, `default` first."""
    further = sorted(filter(None, map(pool_of, supplies.declared_names(ctx.database))))
    return Page(items=[StoragePoolAnswer(name=name) for name in (DEFAULT_POOL, *further)], next_cursor=None)
