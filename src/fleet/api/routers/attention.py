"""`/attention`."""

from fastapi import Request
from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.api.tag_view import TagView
from fleet.ledger.records.control_plane import leases, reconcilers
from fleet.model.access.permissions import Permission
from fleet.model.conditions.condition import ObjectType, Severity
from fleet.services.conditions import listing, of_servers
from fleet.services.monitoring import attention, expiring

router = make_router("instances", "/attention")


class ConditionAnswer(ResponseModel):
    id: str = Field(description="Stable while the condition lasts, and the same when it returns")
    kind: str = Field(description="The start of the id, such as `node_missing`; later releases add kinds")
    severity: Severity
    object_type: ObjectType
    object: str = Field(description="Its name, or the uuid of an instance; may be empty")
    started_at: Timestamp | None = Field(description="null in its first seconds, and for some conditions of a tenant")
    sentence: str = Field(description="For people")
    next_step: str = Field(description="For people, with commands in backticks")
    is_planned: bool = Field(description="A maintenance causes it on purpose, so no message names it")
    muted_until: Timestamp | None


class AttentionAnswer(ResponseModel):
    conditions: list[ConditionAnswer] = Field(description="All troubles, the most urgent first")
    unknown: list[attention.Unknown] = Field(description="The subjects of which there may be more than is shown")


@router.get("", operation_id="attention_show")
@needs(Permission.READ_GUESTS)
def show_attention(request: Request, ctx: ContextDep, caller: CallerDep) -> AttentionAnswer:
    """Show what needs attention: all conditions. A tenant sees its own."""
    served = expiring.of_api(ctx.settings.node_name, request.app.state.certificate_expiry())
    troubles = attention.read(ctx.database, caller.reach, served)
    is_admin = caller.may(Permission.READ_CLUSTER)
    # A stall ends the reconciler's lease. Only then is it worth waiting for the answer of each server.
    may_be_stalled = is_admin and leases.holder_of(ctx.database, reconcilers.LEASE_NAME) is None
    stalls = of_servers.find_stalls(ctx.database) if may_be_stalled else []
    conditions = listing.current(ctx.database, troubles, is_admin=is_admin, unstored=stalls)
    return AttentionAnswer.of(troubles, conditions=list(map(TagView.of(ctx.database, caller).condition, conditions)))
