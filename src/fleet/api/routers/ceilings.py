"""The ceilings of a namespace."""

from typing import Final

from anyio import sleep
from anyio.to_thread import run_sync
from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel
from fleet.ledger.records.access import ceilings
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.expected_values import Expected
from fleet.model.rate_limits import DiskIops, DiskRate, NetworkRate
from fleet.model.request import Name
from fleet.services.access import namespaces
from fleet.services.access.ceilings import ceiling_warnings
from fleet.services.base.namespace_limits import CACHE_SECONDS

router = make_router("namespaces", "/auth/namespaces")
SETTLE_SECONDS: Final = CACHE_SECONDS + 0.1  # until no process has the old ceilings, as with a key (docs/adr/0015)


class CeilingsBody(StrictModel):
    """A field that is left out keeps its value."""

    disk_iops: DiskIops = 0
    disk_rate_mb: DiskRate = 0
    network_rate_mb: NetworkRate = 0
    expected: Expected = Field(default_factory=dict)


class CeilingsAnswer(ResponseModel):
    disk_iops: DiskIops
    disk_rate_mb: DiskRate
    network_rate_mb: NetworkRate
    warnings: list[str] = Field(description="Only after a change")


@router.get("/{namespace}/ceilings", operation_id="ceilings_show", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def show_ceilings(ctx: ContextDep, caller: CallerDep, namespace: Name) -> CeilingsAnswer:
    """Show the rate limits that a namespace's new guests get, unless they ask for less. A tenant can read its own."""
    namespaces.get(ctx.database, caller, namespace)
    return CeilingsAnswer.of(ceilings.get(ctx.database, namespace), warnings=[])


@router.patch("/{namespace}/ceilings", operation_id="ceilings_update", responses=errors(404))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def update_ceilings(ctx: ContextDep, caller: CallerDep, namespace: Name, body: CeilingsBody) -> CeilingsAnswer:
    """Change the ceilings for all creates after the response. Existing instances keep their limits. Admin only."""

    def change() -> CeilingsAnswer:
        namespaces.get(ctx.database, caller, namespace)
        changes = body.model_dump(exclude_unset=True, exclude={"expected"})
        changed = ceilings.change(ctx.database, namespace, changes, expected=body.expected, by=caller.by)
        return CeilingsAnswer.of(changed, warnings=ceiling_warnings(ctx, changed))

    answer = await run_sync(change)
    if not ctx.database.is_dry_run:
        await sleep(SETTLE_SECONDS)
    return answer
