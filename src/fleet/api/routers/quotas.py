"""`/quotas` and `/auth/namespaces/{namespace}/quota`: limits on what a namespace may use."""

from typing import Final

from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routers.claims import Limit
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp, source
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.capacity.quota import Quota, only_resources
from fleet.model.custom_resources import QuotaChanges
from fleet.model.expected_values import Expected
from fleet.services.access import quotas

router = make_router("quotas")
OF_NAMESPACE: Final = "/auth/namespaces/{namespace}/quota"


class QuotaBody(StrictModel):
    """The limits of a quota. null is unlimited, and at least one limit must remain."""

    limit_cpus: Limit | None = Field(None, description="including dedicated vCPUs")
    limit_memory_mb: Limit | None = Field(None, description="including huge pages")
    limit_disk_gb: Limit | None = Field(None, description="of all disks in all pools")
    limit_instances: Limit | None = None
    limit_resources: QuotaChanges = Field(
        default_factory=dict, description="Limits on `gpus`, `dedicated-cpus`, `huge-pages-mb` and custom resources"
    )
    expected: Expected = Field(default_factory=dict)

    @property
    def sizes(self) -> dict[str, int | None]:
        given = self.model_dump(exclude_unset=True, exclude={"limit_resources", "expected"})
        return {field.removeprefix("limit_"): limit for field, limit in given.items()}


class QuotaAnswer(ResponseModel):
    """A limit that is null is unlimited."""

    namespace: str
    limit_cpus: int | None = source("limits.cpus", None)
    limit_memory_mb: int | None = source("limits.memory_mb", None)
    limit_disk_gb: int | None = source("limits.disk_gb", None)
    limit_instances: int | None = source("limits.instances", None)
    limit_resources: dict[str, int] = Field(description="a resource that is not listed is unlimited")
    used_cpus: int = source("used.cpus")
    used_memory_mb: int = source("used.memory_mb")
    used_disk_gb: int = source("used.disk_gb")
    used_instances: int = source("used.instances")
    used_resources: dict[str, int] = Field(description="of those that have a limit")
    warnings: list[str] = Field(description="one for each limit that is below the use")
    updated_at: Timestamp = Field(description="the last change of a limit")


def _answer(quota: Quota) -> QuotaAnswer:
    limits = only_resources(quota.limits)
    return QuotaAnswer.of(quota, limit_resources=limits, used_resources={name: quota.used[name] for name in limits})


@router.get("/quotas", operation_id="quota_list")
@needs(Permission.READ_NAMESPACE)
def list_quotas(ctx: ContextDep, caller: CallerDep, paging: PagingQuery) -> Page[QuotaAnswer]:
    """List the quotas by namespace. A tenant sees only its own."""
    found = quotas.listing(ctx.database, caller, paging.limit + 1, paging.last_name())
    return paging.page(found, _answer, lambda quota: quota.namespace)


@router.get(OF_NAMESPACE, operation_id="quota_show", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def show_quota(ctx: ContextDep, caller: CallerDep, namespace: str) -> QuotaAnswer:
    """Show the quota of a namespace, with its use."""
    return _answer(quotas.get(ctx.database, caller, namespace))


@router.put(OF_NAMESPACE, operation_id="quota_replace", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def replace_quota(ctx: ContextDep, caller: CallerDep, namespace: str, body: QuotaBody) -> QuotaAnswer:
    """Give a namespace exactly these limits. A limit below the use is accepted with a warning, and stops growth."""
    quota = quotas.set_limits(
        ctx.database, caller, namespace, body.sizes, body.limit_resources, keeps_others=False, expected=body.expected
    )
    return _answer(quota)


@router.patch(OF_NAMESPACE, operation_id="quota_set", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def set_quota(ctx: ContextDep, caller: CallerDep, namespace: str, body: QuotaBody) -> QuotaAnswer:
    """Set or remove the given limits, and keep the others. A namespace without a quota gets one."""
    quota = quotas.set_limits(
        ctx.database, caller, namespace, body.sizes, body.limit_resources, keeps_others=True, expected=body.expected
    )
    return _answer(quota)


@router.delete(OF_NAMESPACE, operation_id="quota_unset", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def unset_quota(
    ctx: ContextDep, caller: CallerDep, namespace: str, body: ExpectedBody = NOTHING_EXPECTED
) -> QuotaAnswer:
    """Remove the quota of a namespace. Returns it as it was."""
    return _answer(quotas.unset(ctx.database, caller, namespace, expected=body.expected))
