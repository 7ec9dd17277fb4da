"""`/rules`."""

from typing import Annotated, Any

from fastapi import Query, Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstanceReference, resolve_instance
from fleet.api.paging import Page, Paging
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, json_response
from fleet.api.throttles import CpuThrottle
from fleet.model.access.permissions import Permission
from fleet.model.base.json_schemas import DocumentedAs, RuleShape
from fleet.model.request import Name
from fleet.services.access import namespaces
from fleet.services.monitoring.rule_check import broken_constraints

router = make_router("instances", "/rules")


class RuleSearch(Paging):
    limit: int = Field(1000, ge=1, le=1000, description="maximum number of items")
    namespace: Name | None = None
    instance: InstanceReference | None = None


class NeighbourAnswer(ResponseModel):
    uuid: str
    name: str


class BrokenConstraintAnswer(ResponseModel):
    instance: str
    name: str
    namespace: str
    node: str
    constraint: str = Field(
        description="Such as `placement_rules[0]`, `require_with_tag role=db`, `placement.node n1` or `region eu`"
    )
    rule: Annotated[dict[str, Any], DocumentedAs(RuleShape)] | None = Field(
        description="The entry of `placement_rules`, if it is one"
    )
    neighbours: list[NeighbourAnswer] = Field(description="Up to three instances in reach with tags that it names")
    awaits_wave: bool = Field(description="A maintenance has broken it, and puts the guest back after the present wave")


class RuleCheckAnswer(Page[BrokenConstraintAnswer]):
    total: int


@router.get("/check", operation_id="rule_check", response_model=RuleCheckAnswer, responses=errors(404))
@needs(Permission.READ_NAMESPACE)
async def check_rules(
    request: Request, ctx: ContextDep, caller: CallerDep, query: Annotated[RuleSearch, Query()]
) -> Response:
    """List the enforced constraints of placed instances that do not hold now. A tenant sees its own."""

    def work() -> Response:
        db = ctx.database
        scope = caller.scope if query.namespace is None else namespaces.get(db, caller, query.namespace).name
        start = query.number() or 0
        end = start + query.limit
        uuid = None if query.instance is None else resolve_instance(ctx, caller, query.instance, scope)
        found = broken_constraints(db, ctx.configuration(), scope, uuid)
        answer = RuleCheckAnswer(
            items=[BrokenConstraintAnswer.of(broken) for broken in found[start:end]],
            next_cursor=str(end) if end < len(found) else None,
            total=len(found),
        )
        return json_response(answer.model_dump())

    throttle: CpuThrottle = request.app.state.explain_throttle
    return await throttle.run(caller.namespace, work)
