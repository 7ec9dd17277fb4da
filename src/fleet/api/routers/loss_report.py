"""`/placements/survival` and `/placements/recovery`. Admin only."""

from typing import Annotated, Final, Literal

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Query
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import ContextDep
from fleet.api.paging import Page, Paging, PagingQuery
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, json_response
from fleet.model.access.permissions import Permission
from fleet.model.request import Name
from fleet.services.tasks import loss_report

router = make_router("nodes", "/placements")
_reports: Final = CapacityLimiter(1)  # a separate thread, because a report can take seconds


class SurvivalQuery(Paging):
    limit: int = Field(1000, ge=1, le=1000, description="maximum number of items")
    survive: Literal["node", "rack"] = Field("node", description="what fails: a node, or all with one `rack` label")
    node: Name | None = Field(None, description="only the loss of this node, or of its rack")


class RestartAnswer(ResponseModel):
    instance: str
    name: str
    namespace: str
    source: str = Field(alias="from")
    to: str | None
    local_disk: bool = Field(description="a disk is lost with the node; `to` is where it could be rebuilt")
    lost_disks: list[str] = Field(description="the names of those disks; `root` is the root disk")
    lost_devices: list[str] = Field(description="the names of its PCI devices, whose data stays with the node")
    why: str | None = Field(description="why it has no destination")
    waits: bool = Field(description="it is a replica whose running siblings hold all its destinations")


class RecoveryObstacle(ResponseModel):
    reason: str
    detail: str


class LossAnswer(ResponseModel):
    loss: str = Field(description="a node's name, or `rack=` and a label value")
    nodes: list[str]
    stranded: int = Field(description="the number of instances without a destination")
    local_disks: int
    not_recovered: RecoveryObstacle | None = Field(description="why AUTO_EVACUATE would not act; null for racks")
    instances: list[RestartAnswer]


class SurvivalAnswer(Page[LossAnswer]):
    survive: str
    survives: bool = Field(description="whether this is the last page, and `has_room` and `keeps_data` are true")
    has_room: bool = Field(description="whether every instance up to this page has a destination")
    keeps_data: bool = Field(description="whether no instance up to this page loses a disk or a device with its node")
    enforced: bool = Field(description="whether SURVIVE is `node`")
    recovery_age_seconds: float | None = Field(description="the age of the forecast in `not_recovered`")
    headroom: dict[str, int] = Field(description="what SURVIVE=node would still admit; unlimited resources are absent")


class UnrecoveredNode(RecoveryObstacle):
    node: str


class RecoveryAnswer(Page[UnrecoveredNode]):
    auto_evacuate: bool = Field(description="if false, all nodes are listed with the reason `disabled`")
    age_seconds: float | None = Field(description="the age of the forecast; null if there is none")
    nodes: int = Field(description="the number of all nodes, also those that would be recovered")
    waiting_replicas: dict[str, list[str]] = Field(description="by node, those that would wait; they are no obstacle")


@router.get("/recovery", operation_id="placement_recovery", response_model=RecoveryAnswer)
@needs(Permission.READ_CLUSTER)
def recovery_report(ctx: ContextDep, paging: PagingQuery) -> Response:
    """List the nodes that AUTO_EVACUATE would not recover if they hung now, each with its reason."""
    return json_response(loss_report.recovery_report(ctx, paging.limit, paging.last_name()))


@router.get("/survival", operation_id="placement_survival", response_model=SurvivalAnswer, responses=errors(404, 409))
@needs(Permission.READ_CLUSTER)
async def survival_report(ctx: ContextDep, query: Annotated[SurvivalQuery, Query()]) -> Response:
    """For the loss of each node or rack, list where its instances could restart. A page ends after about 10 seconds."""

    def work() -> Response:
        return json_response(loss_report.report(ctx, query.survive, query.limit, query.cursor or "", query.node))

    return await run_sync(work, limiter=_reports)
