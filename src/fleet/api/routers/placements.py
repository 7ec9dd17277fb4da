"""`/placements`: questions about placement that change nothing."""

import re
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, Final, Literal

from fastapi import Query, Request
from pydantic import BaseModel, Field, PlainValidator, ValidationError, ValidationInfo, field_validator
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstanceReference, resolve_instance
from fleet.api.paging import Paging
from fleet.api.problems import BriefAnswer, RemedyAnswer, errors
from fleet.api.routers.instances import label_warnings, require_right_to_identity, sees_nodes, visible_instance
from fleet.api.routers.rebalance import room_answer
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, json_response
from fleet.api.throttles import CpuThrottle
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel, problems_of
from fleet.model.capacity.resources import AMOUNT_MAX
from fleet.model.custom_resources import REQUESTED_MAX, RequestedChanges, parse_pairs
from fleet.model.data_disks import DATA_DISKS_MAX, PoolName
from fleet.model.input_errors import invalid, refusal_of, shown
from fleet.model.networks.network import NETWORKS_MAX
from fleet.model.request import CPUS_MAX, InstanceRequest, Name, PageSize, Reason
from fleet.model.scheduling.labels import LABELS_MAX, parse_pair
from fleet.model.spelling import did_you_mean
from fleet.placement.explain.brief import brief_of
from fleet.placement.explain.ruled_out import stage_words
from fleet.placement.stage import all_stages
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.explaining.stop_advice import checked_stop_advice
from fleet.services.scheduling import misspellings

router = make_router("instances", "/placements")
NODES_SHOWN_MAX: Final = 1000
SIZES: Final = {"cpus", "memory_mb", "disk_gb"}
RESIZED: Final = (*SIZES, "custom_resources", "dedicated", "huge_pages_mb")
Word = Annotated[str, Field(max_length=63)]


class ExplainAgainBody(StrictModel):
    """A resize or move of an existing instance.

    Amounts apply to a resize; omitted amounts stay unchanged. `node` and `destinations` (null: any) apply to a move.
    """

    instance: InstanceReference
    reason: Literal["resize", "migrate", "evacuate"]
    cpus: Annotated[int, Field(ge=1, le=CPUS_MAX)] | None = None
    memory_mb: Annotated[int, Field(ge=1, le=AMOUNT_MAX)] | None = None
    disk_gb: Annotated[int, Field(ge=0, le=AMOUNT_MAX)] | None = None
    custom_resources: RequestedChanges | None = None
    dedicated: bool | None = None
    huge_pages_mb: PageSize | None = None
    node: Name | None = None
    destinations: Annotated[list[Name], Field(fail_fast=True)] | None = None

    @field_validator(*RESIZED, "node", "destinations")
    @classmethod
    def _matches_reason(cls, value: Any, info: ValidationInfo) -> Any:
        resize = info.data.get("reason") == "resize"
        is_amount = info.field_name in RESIZED
        if value is not None and "reason" in info.data and resize is not is_amount:
            raise ValueError("belongs to a move, not to a resize" if resize else "belongs to a resize, not to a move")
        return value


def _explain_body(value: Any) -> Any:
    """Choose the model first. A union would report the errors of both."""
    existing = isinstance(value, dict) and ("instance" in value or "reason" in value)
    return (ExplainAgainBody if existing else InstanceRequest).model_validate(value)


_EitherBody = InstanceRequest | ExplainAgainBody
ExplainBody = Annotated[_EitherBody, PlainValidator(_explain_body, json_schema_input_type=_EitherBody)]


class PayerAnswer(ResponseModel):
    payer: str = Field(
        description="what would be charged: the namespace's claim or the cluster; `quota` if that refuses"
    )
    claim: str | None
    dimensions: list[dict[str, Any]]
    refuses: dict[str, str] | None = Field(description="the error if the payer or `SURVIVE=node` refuses")


class DecisionAnswer(BaseModel, extra="allow"):
    outcome: str
    summary: str
    charged_to: PayerAnswer | None = None
    remedies: list[RemedyAnswer] | None = None
    brief: BriefAnswer | None = None
    obstacle: str | None = Field(
        None, description="Present if a migration or a resize is refused, wherever the guest fits"
    )
    warnings: list[str] = Field([], description="Present if the real request would warn on the first ranked node")


class ShapeQuery(Paging):
    cpus: int = Field(ge=1, le=CPUS_MAX)
    memory_mb: int = Field(ge=1, le=AMOUNT_MAX)
    disk_gb: int = Field(0, ge=0, le=AMOUNT_MAX)
    pool: PoolName | None = Field(None, description="of the root disk; default: the cluster's `NEW_DISKS_POOL`")
    gpus: int = Field(0, ge=0, le=CPUS_MAX)
    dedicated: bool = False
    huge_pages_mb: PageSize = Field(0, description="the size of its huge pages, 2 or 1024")
    gpu_kind: Word = ""
    gpu_profile: Word = ""
    region: Word = ""
    arch: Word = ""
    label: list[str] = Field([], max_length=LABELS_MAX, description="only nodes with this `key=value`; repeatable")
    resource: list[str] = Field(
        [], max_length=REQUESTED_MAX, description="a custom resource as `name=amount`; repeatable"
    )
    data_disk: list[str] = Field([], max_length=DATA_DISKS_MAX, description="a data disk as `pool=GiB`; repeatable")
    network: list[Name] = Field([], max_length=NETWORKS_MAX, description="default: the first open one; repeatable")
    namespace: Name | None = Field(None, description="the admin may name another namespace")


class NodeFit(ResponseModel):
    node: str
    fits: int
    binds: str
    reason: str | None = Field(description="set only if nothing fits")


class ChargedTo(ResponseModel):
    payer: str
    fits: int | None = Field(description="how many more the payer allows; null means unlimited")
    binds: str | None


class ShapeAnswer(ResponseModel):
    """`fits` more instances fit in total. `binds` names the limiting resource; `bounded` counts nodes by it."""

    shape: dict[str, Any]
    fits: int
    fits_at_least: int | None = Field(description="if the proofs of `SURVIVE=node` ended early: how many are proven")
    binds: str | None
    on_nodes: int
    nodes: int
    nodes_with_room: int
    bounded: list[dict[str, Any]]
    charged_to: ChargedTo
    items: list[NodeFit]
    next_cursor: str | None


class StageAnswer(ResponseModel):
    name: str
    ruled_out: str = Field(description="follows a count of the nodes that it has dropped, such as `short of memory`")
    reasons: dict[str, str] = Field(description="for each code, why the node is dropped")


class StagesAnswer(ResponseModel):
    stages: list[StageAnswer]


@router.post("/explain", operation_id="placement_explain", response_model=DecisionAnswer, responses=errors(404, 409))
@needs(Permission.READ_NAMESPACE)
async def explain_placement(request: Request, ctx: ContextDep, caller: CallerDep, body: ExplainBody) -> Response:
    """Explain where a new, resized or moved instance would go, and why not elsewhere. A refusal is a 200 too."""

    def work() -> Response:
        if isinstance(body, ExplainAgainBody):
            uuid = visible_instance(ctx, caller, resolve_instance(ctx, caller, body.instance)).uuid
            reason = Reason(body.reason)
            target = body.model_dump(include=SIZES, exclude_none=True)
            explain_change = partial(
                explain_again,
                ctx,
                uuid,
                reason,
                target=target,
                resources=body.custom_resources,
                dedicated=body.dedicated,
                huge_pages_mb=body.huge_pages_mb,
                node=body.node,
                destinations=body.destinations,
                replaces_devices=caller.may(Permission.CHOOSE_NODES),
                names_nodes=sees_nodes(ctx, caller),
                may_choose_node=caller.may(Permission.CHOOSE_NODES),
            )
            with checked_stop_advice(partial(explain_change, as_stopped=True)):
                result = explain_change()
            answer = result.as_dict(NODES_SHOWN_MAX)
            nodes = [body.node, *(body.destinations or ())]
            image = ""
        else:
            require_right_to_identity(caller, body)
            namespace = namespaces.target(ctx.database, caller, body.namespace)
            result = explain(ctx, namespace, body)
            result = replace(result, warnings=(*result.warnings, *label_warnings(ctx, caller, body)))
            answer = result.as_dict(NODES_SHOWN_MAX)
            if result.decision.refused and caller.may(Permission.CHOOSE_NODES):
                answer |= room_answer(ctx, namespace, body, quick=False)
            nodes = [body.placement.node]
            image = body.image
        nearest = misspellings.of_refusal(
            ctx, result.decision.code, nodes, image, sees_nodes=caller.may(Permission.SEE_NODES)
        )
        answer["summary"] += did_you_mean(nearest)
        if brief := brief_of(result.decision):
            answer["brief"] = brief._asdict()
        if nearest:
            answer["nearest"] = list(nearest)
        return json_response(answer)

    throttle: CpuThrottle = request.app.state.explain_throttle
    return await throttle.run(caller.namespace, work)


@router.get("/stages", operation_id="placement_stages")
@needs(Permission.READ_BASICS)
async def list_stages() -> StagesAnswer:
    """List the stages in their order, with plain words for them and for their reasons."""
    stages = [
        StageAnswer(
            name=named.name,
            ruled_out=stage_words(named.name),
            reasons={reason.code: reason.meaning for reason in named.stage.reasons},
        )
        for named in all_stages()
    ]
    return StagesAnswer(stages=stages)


@router.get("/capacity", operation_id="placement_capacity", response_model=ShapeAnswer, responses=errors(404))
@needs(Permission.READ_NAMESPACE)
async def capacity_of_a_shape(
    request: Request, ctx: ContextDep, caller: CallerDep, query: Annotated[ShapeQuery, Query()]
) -> Response:
    """Count how many more instances of a shape fit, in total and per node (most first), and say what limits them."""
    throttle: CpuThrottle = request.app.state.explain_throttle
    return await throttle.run(caller.namespace, lambda: _capacity(ctx, caller, query))


def _data_disk(number: int, text: str) -> dict[str, Any]:
    pool, _, digits = text.partition("=")
    if not re.fullmatch(r"[0-9]{1,18}", digits):
        raise invalid("data_disk", f"{shown(text)} must be a pool and a size in GiB, such as bulk=100")
    return {"name": f"disk-{number}", "size_gb": int(digits), "pool": pool}


def _capacity(ctx: Context, caller: Caller, query: ShapeQuery) -> Response:
    labels = {}
    problems = []
    for text in query.label:
        try:
            key, value = parse_pair(text)
            if key in labels:
                problems.append(f"the key {key} is given twice")
            labels[key] = value
        except ValueError as error:
            problems.append(str(error))
    if problems:
        raise refusal_of([{"field": "label", "message": message} for message in problems])
    fields = query.model_dump(
        exclude={"limit", "cursor", "label", "namespace", "resource", "data_disk", "network"}, exclude_none=True
    )
    fields["networks"] = query.network
    fields["data_disks"] = [_data_disk(number, text) for number, text in enumerate(query.data_disk, 1)]
    try:
        fields["custom_resources"] = parse_pairs(query.resource)
    except ValueError as error:
        raise invalid("resource", str(error)) from None
    try:
        request = InstanceRequest.model_validate({**fields, "placement": {"labels": labels}})
    except ValidationError as error:
        raise refusal_of(problems_of(error)) from None
    start = query.number() or 0
    end = start + query.limit
    found = capacity(ctx, namespaces.target(ctx.database, caller, query.namespace), request)
    shape = {name: value for name, value in {**fields, "labels": labels}.items() if value}
    page = {"items": found.nodes(start, query.limit), "next_cursor": str(end) if end < len(found.frame) else None}
    return json_response({"shape": shape, **found.summary(), **page})
