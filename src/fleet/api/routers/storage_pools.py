"""`/storage-pools`. A tenant cannot read the nodes, but must know which pools a request can name."""

from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import ContextDep
from fleet.api.paging import Page
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel
from fleet.ledger.nodes import supplies
from fleet.model.access.permissions import Permission
from fleet.model.disks import DEFAULT_POOL
from fleet.model.storage.storage_pools import pool_of

router = make_router("instances", "/storage-pools")


class StoragePoolAnswer(ResponseModel):
    name: str
    gets_new_disks: bool = Field(description="New disks that name no pool go here (`NEW_DISKS_POOL`)")


@router.get("", operation_id="storage_pool_list")
@needs(Permission.READ_BASICS)
def list_pools(ctx: ContextDep) -> Page[StoragePoolAnswer]:
    """List the storage pools that at least one node has, `default` first."""
    further = sorted(filter(None, map(pool_of, supplies.declared_names(ctx.database))))
    new_disks_pool = ctx.configuration().new_disks_pool
    items = [StoragePoolAnswer(name=name, gets_new_disks=name == new_disks_pool) for name in (DEFAULT_POOL, *further)]
    return Page(items=items, next_cursor=None)
