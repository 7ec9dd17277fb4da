"""`POST /instances/batch`."""

import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from anyio import sleep
from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, RetryKeyDep
from fleet.api.problems import errors
from fleet.api.routers.instances import label_warnings, refusal_response, sees_nodes, waives_backup
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, ShownState, json_response
from fleet.api.throttles import CpuThrottle
from fleet.ledger.records.requests.group_turns import TURN_SECONDS
from fleet.ledger.records.snapshots import unsaved_guests
from fleet.model.access.permissions import Permission
from fleet.model.errors import GroupInProgress
from fleet.model.instances.instance_group import GroupRequest
from fleet.placement.explain.brief import brief_of
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.operations.creation.create_group import create_group, preview_group
from fleet.services.scheduling import misspellings
from fleet.services.scheduling.place import Refusal

router = make_router("instances", "/instances")
POLL_SECONDS: Final = 0.1


class MemberAnswer(ResponseModel):
    """In a dry run, a member has only its name, and its node unless nodes are hidden."""

    name: str
    uuid: str | None = None
    node: str | None = None
    decision_id: str | None = None
    operation_id: str | None = None
    state: ShownState | None = None


class GroupAnswer(ResponseModel):
    instances: list[MemberAnswer]
    tag: str | None = Field(description="With `apart`: the tag of all members, as `KEY=VALUE`")
    warnings: list[str]


@router.post(
    "/batch",
    operation_id="instance_create_group",
    status_code=201,
    response_model=GroupAnswer,
    responses={200: {"model": GroupAnswer, "description": "A dry run that fits"}, **errors(404, 409, 422, 507)},
)
@needs(Permission.MANAGE_GUESTS, has_preview=True)
async def create(
    request: Request, ctx: ContextDep, caller: CallerDep, key: RetryKeyDep, body: GroupRequest
) -> Response:
    """Create up to 200 equal instances in one transaction, or none. It does not wait for capacity.

    A refusal has `fits`, the number of members that would fit. If `exact` is false, fleet may have missed a solution.
    """
    namespace = caller.namespace
    if body.instance.namespace not in {None, namespace}:
        namespace = await run_sync(namespaces.target, ctx.database, caller, body.instance.namespace)
    is_waived = await waives_backup(ctx, caller, namespace, body.instance)
    throttle: CpuThrottle = request.app.state.explain_throttle if body.dry_run else request.app.state.group_throttle
    if body.dry_run:
        return await throttle.run(caller.namespace, partial(_preview, ctx, caller, namespace, body))
    deadline = time.monotonic() + TURN_SECONDS + 1  # longer than the turn of a process that has died
    while True:
        try:
            return await throttle.run(
                namespace, partial(_create, ctx, caller, namespace, body, key, is_waived=is_waived)
            )
        except GroupInProgress:
            if time.monotonic() >= deadline:
                raise
        await sleep(POLL_SECONDS)


def _create(
    ctx: Context, caller: Caller, namespace: str, body: GroupRequest, key: RetryKey | None, *, is_waived: bool
) -> Response:
    created = create_group(ctx, namespace, body, key, by=caller.by)
    if isinstance(created, Refusal):
        return _refused(ctx, caller, body, created)
    if is_waived:
        unsaved_guests.waive(ctx.database, [member.uuid for member in created.members])
    members = [member.kept() | {"operation_id": member.operation_id or None} for member in created.members]
    return _answer(body, members, [*created.warnings, *label_warnings(ctx, caller, body.instance)], 201)


def _preview(ctx: Context, caller: Caller, namespace: str, body: GroupRequest) -> Response:
    preview = preview_group(ctx, namespace, body)
    if isinstance(preview, Refusal):
        return _refused(ctx, caller, body, preview)
    shows_nodes = sees_nodes(ctx, caller)
    warnings = [*preview.warnings, *label_warnings(ctx, caller, body.instance)]
    return _answer(body, [{"node": node if shows_nodes else None} for node in preview.nodes], warnings, 200)


def _answer(body: GroupRequest, members: Sequence[dict[str, Any]], warnings: Sequence[str], status: int) -> Response:
    instances = [MemberAnswer(name=name, **member) for name, member in zip(body.names, members, strict=True)]
    return json_response(GroupAnswer(instances=instances, tag=body.tag, warnings=list(warnings)).model_dump(), status)


def _refused(ctx: Context, caller: Caller, body: GroupRequest, refusal: Refusal) -> Response:
    """The advice is always included, because no stored decision could supply it later."""
    extra = dict(refusal.extra)
    brief = brief_of(refusal.decision) if refusal.decision else None
    if brief and refusal.decision:
        opening = refusal.detail.removesuffix(refusal.decision.summary)
        extra["brief"] = brief._replace(cause=opening + brief.cause)._asdict()
    if refusal.remedies:
        extra["remedies"] = [remedy.as_dict() for remedy in refusal.remedies()]
    pin = body.instance.placement.node
    nearest = misspellings.of_refusal(
        ctx, refusal.code, [pin], body.instance.image, sees_nodes=caller.may(Permission.SEE_NODES)
    )
    return refusal_response(ctx, replace(refusal, extra=extra, decision=None, remedies=None), nearest=nearest)
