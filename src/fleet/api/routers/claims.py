"""`/auth/namespaces/{namespace}/claims`: reservations of cluster capacity. Admin only."""

from typing import Annotated, Literal

from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, RetryKeyDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.paging import Page, Paging, PagingQuery
from fleet.api.problems import errors
from fleet.api.routers.events import EventAnswer, EventQuery
from fleet.api.routing import make_router
from fleet.api.schemas import Lifetime, ResponseModel, Timestamp, source
from fleet.ledger.claims.claim_grants import NEVER, ClaimLifetime
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.capacity.resources import AMOUNT_MAX, Amounts
from fleet.model.custom_resources import LimitChanges
from fleet.model.expected_values import Expected
from fleet.services.access import claims
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context

router = make_router("claims", "/auth/namespaces/{namespace}/claims")
Limit = Annotated[int, Field(ge=0, le=AMOUNT_MAX)]


class ClaimBody(StrictModel):
    """The capacity to reserve, and for how long."""

    limit_cpus: Limit
    limit_memory_mb: Limit
    limit_disk_gb: Limit
    limit_resources: LimitChanges = Field(
        default_factory=dict,
        description="Limits on `gpus`, `dedicated-cpus`, `huge-pages-mb`, `pool/NAME` (GiB) and custom resources; "
        "they reserve nothing",
    )
    expires_in_seconds: Lifetime | None = Field(description="null: never")


class ClaimFields(StrictModel):
    """Changes to a claim. Give at least one field; the others keep their values."""

    # The placeholders are never read. A factory keeps them out of the OpenAPI document.
    limit_cpus: Limit = Field(default_factory=int)
    limit_memory_mb: Limit = Field(default_factory=int)
    limit_disk_gb: Limit = Field(default_factory=int)
    limit_resources: LimitChanges = Field(
        default_factory=dict, description="Limits by name; null removes one, and those that are not named stay"
    )
    expires_in_seconds: Lifetime | None = Field(default_factory=int, description="null: never")
    expected: Expected = Field(default_factory=dict)


class ClaimAnswer(ResponseModel):
    uuid: str
    namespace: str
    state: Literal["created"] = "created"  # a deleted claim has no row
    coverage_state: Literal["active", "expired"] = Field(
        description="`expired` from the first reconcile pass after its end"
    )
    limit_cpus: int = source("limits.cpus")
    limit_memory_mb: int = source("limits.memory_mb")
    limit_disk_gb: int = source("limits.disk_gb")
    used_cpus: int = source("used.cpus")
    used_memory_mb: int = source("used.memory_mb")
    used_disk_gb: int = source("used.disk_gb")
    limit_resources: dict[str, int] = Field(description="a resource that is not listed is unlimited")
    used_resources: dict[str, int] = Field(description="of those that have a limit")
    expires_at: Timestamp | None = Field(description="null: never")
    created_at: Timestamp
    updated_at: Timestamp
    namespace_deleted_at: Timestamp | None = Field(description="the claim is deleted `CLEANER_DELAY_SECONDS` later")
    expired: bool = Field(description="true from `expires_at` on, also before the reconcile pass")
    warnings: list[str] = Field(default_factory=list, description="about the create or update that this answers")


def claims_page(ctx: Context, caller: Caller, namespace: str | None, paging: Paging) -> Page[ClaimAnswer]:
    found = claims.listing(ctx.database, caller, namespace, paging.limit + 1, paging.position())
    return paging.page(found, ClaimAnswer.of, lambda claim: f"{claim.created_at_us}.{claim.uuid}")


@router.get("", operation_id="claim_list", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def list_claims(ctx: ContextDep, caller: CallerDep, namespace: str, paging: PagingQuery) -> Page[ClaimAnswer]:
    """List a namespace's active and expired claims, newest first. The namespace may be deleted."""
    return claims_page(ctx, caller, namespace, paging)


@router.post("", operation_id="claim_create", status_code=201, responses=errors(404, 409, 422, 507))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def create_claim(
    ctx: ContextDep, caller: CallerDep, namespace: str, body: ClaimBody, retry_key: RetryKeyDep, response: Response
) -> ClaimAnswer:
    """Reserve capacity for a namespace. Its existing instances count against the claim from then on."""
    limits = Amounts(body.limit_cpus, body.limit_memory_mb, body.limit_disk_gb)
    lifetime: ClaimLifetime = body.expires_in_seconds or NEVER
    warnings = claims.warnings_about(ctx.database, lifetime)
    claim = claims.create(
        ctx.database,
        caller,
        namespace,
        limits,
        lifetime,
        uuid=ctx.new_uuid(),
        retry_key=retry_key,
        resources=body.limit_resources,
    )
    response.headers["Location"] = f"/auth/namespaces/{claim.namespace}/claims/{claim.uuid}"
    return ClaimAnswer.of(claim, warnings=warnings)


@router.get("/{uuid}", operation_id="claim_show", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def show_claim(ctx: ContextDep, caller: CallerDep, namespace: str, uuid: str) -> ClaimAnswer:
    """Show a claim."""
    return ClaimAnswer.of(claims.get(ctx.database, caller, namespace, uuid))


@router.put("/{uuid}", operation_id="claim_update", responses=errors(404, 409, 507))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def update_claim(ctx: ContextDep, caller: CallerDep, namespace: str, uuid: str, body: ClaimFields) -> ClaimAnswer:
    """Grow, shrink or extend an active claim."""
    given = body.model_dump(exclude_unset=True, exclude={"expected"})
    limits = {name.removeprefix("limit_"): value for name, value in given.items()}
    resources = limits.pop("resources", None)
    lifetime: ClaimLifetime | None = None
    if "expires_in_seconds" in limits:
        lifetime = limits.pop("expires_in_seconds") or NEVER
    warnings = claims.warnings_about(ctx.database, lifetime)
    claim = claims.update(
        ctx.database, caller, namespace, uuid, limits, lifetime, resources=resources, expected=body.expected
    )
    return ClaimAnswer.of(claim, warnings=warnings)


@router.delete("/{uuid}", operation_id="claim_delete", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def delete_claim(
    ctx: ContextDep, caller: CallerDep, namespace: str, uuid: str, body: ExpectedBody = NOTHING_EXPECTED
) -> ClaimAnswer:
    """Delete a claim and release its capacity at once. Returns the claim as it was."""
    return ClaimAnswer.of(claims.delete(ctx.database, caller, namespace, uuid, expected=body.expected))


@router.get("/{uuid}/events", operation_id="claim_events", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def claim_events(
    ctx: ContextDep, caller: CallerDep, namespace: str, uuid: str, search: EventQuery
) -> Page[EventAnswer]:
    """List a claim's events, also after its deletion."""
    uuid = claims.uuid_for_events(ctx.database, caller, namespace, uuid)
    return search.stored(ctx, EventAnswer, object_type="claim", object_id=uuid)
