"""Snapshot policies, and which guests they cover."""

from typing import Annotated, Final
from uuid import UUID

from fastapi import Query
from pydantic import AfterValidator, Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.paging import Page, Paging, PagingQuery
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, ResponseModel, Timestamp
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.records.instance_queries.instance_search import UUID_FILTERS_MAX
from fleet.ledger.records.snapshots import coverage, disk_snapshots, snapshot_policies
from fleet.model.access.permissions import Permission
from fleet.model.base.daily_window import DailyWindow
from fleet.model.base.json_schemas import without_defaults
from fleet.model.body_problems import StrictModel
from fleet.model.errors import NotFound
from fleet.model.expected_values import Expected
from fleet.model.input_errors import invalid
from fleet.model.request import Name
from fleet.model.snapshots.disk_snapshot import EVERY_SECONDS_MAX, EVERY_SECONDS_MIN, KEEP_DEFAULT, KEEP_MAX
from fleet.model.snapshots.snapshot_coverage import Cover, Coverage, PolicyException
from fleet.model.snapshots.snapshot_policy import CLUSTER, SnapshotPolicy
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.base.time_zones import checked_zone
from fleet.services.operations.engine.submit import own_instance
from fleet.services.operations.snapshots import snapshot_exceptions

router = make_router("snapshots")
_OWNER: Final = "default: the cluster for the admin, and a tenant's own namespace"
Owner = Annotated[Name | None, Query(description=_OWNER)]


def _window(text: str) -> str:
    DailyWindow.parse(text)
    return text


class SnapshotPolicyBody(StrictModel, json_schema_extra=without_defaults):
    """A field that is left out keeps its value. In `expected`, each value of a policy that does not exist is null."""

    every_seconds: int = Field(0, ge=EVERY_SECONDS_MIN, le=EVERY_SECONDS_MAX, description="Required for a new policy")
    keep: int = Field(0, ge=1, le=KEEP_MAX, description=f"Snapshots of each instance; at first {KEEP_DEFAULT}")
    window: Annotated[str, AfterValidator(_window)] | None = Field(
        None, description="When copies may begin, such as `01:00-05:00`; null: at any time"
    )
    zone: Annotated[str, Field(max_length=64), AfterValidator(checked_zone)] = Field(
        "", description="The window's time zone, such as `Europe/Berlin`; at first `UTC`"
    )
    expected: Expected = Field(default_factory=dict)


class SnapshotPolicyAnswer(ResponseModel):
    namespace: str | None = Field(description="null: it is the cluster's")
    every_seconds: int
    keep: int
    window: NullIfEmpty = Field(description="null: copies begin at any time")
    zone: str
    opens_at: Timestamp | None = Field(description="This and the next are of the present window, or else the next")
    closes_at: Timestamp | None
    exception: PolicyException | None = Field(description="null unless it is weaker than the cluster's policy")


class CoverageSearch(Paging):
    namespace: Name | None = None
    uuid: list[UUID] = Field([], max_length=UUID_FILTERS_MAX, description="only this instance; repeatable")


class LastGoodSnapshot(ResponseModel):
    uuid: str
    name: str
    taken_at: Timestamp | None


class GuestCoverageAnswer(ResponseModel):
    uuid: str
    name: str
    namespace: str
    coverage: Coverage = Field(
        description="`waiting`: it has no good snapshot that is recent; `weaker`: its exception is undecided"
    )
    cover: Cover = Field(description="What takes its snapshots, or why nothing does")
    exception: PolicyException | None = Field(description="null unless it gets less than the cluster's policy")
    last_good: LastGoodSnapshot | None


class ExceptionsBody(StrictModel):
    namespace: Name | None = Field(None, description="Its policy, and the settings of all its instances")
    instance: Annotated[UUID, Field(strict=False)] | None = Field(None, description="Only this one's settings")


class ExceptionsAnswer(ResponseModel):
    namespace: str
    policy: bool = Field(description="Whether the decision has concerned the namespace's policy")
    instances: list[str] = Field(description="The names of the instances that it has concerned")


def _subject(ctx: Context, caller: Caller, body: ExceptionsBody) -> tuple[str, str | None]:
    """Return the namespace, and the uuid of the instance if the body names one."""
    if body.namespace is not None and body.instance is None:
        return namespaces.get(ctx.database, caller, body.namespace).name, None
    if body.instance is not None and body.namespace is None:
        instance = own_instance(ctx.database, str(body.instance), None)
        return instance.namespace, instance.uuid
    raise invalid("namespace", "or `instance` is required, but not both")


def _scope(ctx: Context, caller: Caller, namespace: str | None) -> str:
    if namespace is None and caller.may(Permission.READ_CLUSTER):
        return CLUSTER
    return namespaces.target(ctx.database, caller, namespace)


def _answer(policy: SnapshotPolicy, now: int) -> SnapshotPolicyAnswer:
    window = policy.daily_window
    if window is None:
        return SnapshotPolicyAnswer.of(policy, zone=str(policy.zone), opens_at=None, closes_at=None)
    opening = window.first_from(max(now, policy.begins_at_us))
    opens_at_us = max(opening.opens_at_us, policy.begins_at_us)
    return SnapshotPolicyAnswer.of(policy, zone=str(policy.zone), opens_at=opens_at_us, closes_at=opening.closes_at_us)


def _missing(scope: str, problem: str) -> NotFound:
    owner = "the cluster" if scope == CLUSTER else f"namespace {scope}"
    return NotFound(f"{owner} {problem}", missing="snapshot_policy")


@router.get("/snapshot-policies", operation_id="snapshot_policy_list")
@needs(Permission.READ_BASICS)
def list_policies(ctx: ContextDep, caller: CallerDep, query: PagingQuery) -> Page[SnapshotPolicyAnswer]:
    """List the snapshot policies, the cluster's first. A tenant sees that and its own."""
    after = CLUSTER if query.cursor == CLUSTER else query.last_name()
    found = snapshot_policies.listing(ctx.database, caller.home, query.limit + 1, after)
    now = now_us(ctx.database)
    return query.page(found, lambda policy: _answer(policy, now), lambda policy: policy.scope)


@router.get("/snapshot-policy", operation_id="snapshot_policy_show", responses=errors(404))
@needs(Permission.READ_BASICS)
def show_policy(ctx: ContextDep, caller: CallerDep, namespace: Owner = None) -> SnapshotPolicyAnswer:
    """Show the snapshot policy that applies: a namespace's own, or else the cluster's."""
    db = ctx.database
    scope = _scope(ctx, caller, namespace)
    policy = snapshot_policies.get(db, scope) or snapshot_policies.get(db, CLUSTER)
    if policy is None:
        raise _missing(scope, "has no snapshot policy")
    return _answer(policy, now_us(db))


@router.patch("/snapshot-policy", operation_id="snapshot_policy_set", responses=errors(404, 409))
@needs(Permission.MANAGE_SNAPSHOTS)
@takes_dry_run
def set_policy(
    ctx: ContextDep, caller: CallerDep, body: SnapshotPolicyBody, namespace: Owner = None
) -> SnapshotPolicyAnswer:
    """Set or change a snapshot policy. It covers all instances without a schedule of their own, also future ones.

    Only the admin makes a namespace's policy weaker than the cluster's.
    """
    changes = body.model_dump(exclude_unset=True, exclude={"expected"})
    if "window" in changes:
        changes["window"] = body.window or ""
    scope = _scope(ctx, caller, namespace)
    may_waive = caller.may(Permission.WAIVE_SAFEGUARDS)
    policy = snapshot_policies.change(
        ctx.database, scope, changes, expected=body.expected, may_waive=may_waive, by=caller.by
    )
    return _answer(policy, now_us(ctx.database))


@router.delete(
    "/snapshot-policy",
    operation_id="snapshot_policy_unset",
    status_code=204,
    response_class=Response,
    responses=errors(404, 409),
)
@needs(Permission.MANAGE_SNAPSHOTS)
@takes_dry_run
def unset_policy(
    ctx: ContextDep, caller: CallerDep, namespace: Owner = None, body: ExpectedBody = NOTHING_EXPECTED
) -> None:
    """Remove a snapshot policy. Its snapshots stay until they are deleted."""
    scope = _scope(ctx, caller, namespace)
    if snapshot_policies.get(ctx.database, scope) is None:
        raise _missing(scope, "has no snapshot policy of its own")
    snapshot_policies.remove(ctx.database, scope, expected=body.expected, by=caller.by)


@router.post("/snapshot-exceptions/accept", operation_id="snapshot_exception_accept", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def accept_exceptions(ctx: ContextDep, caller: CallerDep, body: ExceptionsBody) -> ExceptionsAnswer:
    """Accept what is weaker than the cluster's snapshot policy, in a namespace or of one instance."""
    return ExceptionsAnswer.of(snapshot_exceptions.accept(ctx, *_subject(ctx, caller, body), by=caller.by))


@router.post("/snapshot-exceptions/end", operation_id="snapshot_exception_end", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def end_exceptions(ctx: ContextDep, caller: CallerDep, body: ExceptionsBody) -> ExceptionsAnswer:
    """Remove what is weaker than the cluster's snapshot policy, even if it was accepted. No snapshot is deleted."""
    return ExceptionsAnswer.of(snapshot_exceptions.end(ctx, *_subject(ctx, caller, body), by=caller.by))


@router.get("/snapshot-coverage", operation_id="snapshot_coverage", responses=errors(404))
@needs(Permission.READ_GUESTS)
def list_coverage(
    ctx: ContextDep, caller: CallerDep, query: Annotated[CoverageSearch, Query()]
) -> Page[GuestCoverageAnswer]:
    """List each guest with its last good snapshot: the uncovered first, then those that have been unsaved longest."""
    db = ctx.database
    reach = namespaces.reach_in(db, caller, query.namespace)
    skipped = query.number() or 0
    uuids = [str(uuid) for uuid in query.uuid] or None
    guests = coverage.listing(db, reach, query.limit + 1, skipped, uuids=uuids)
    last_good = disk_snapshots.last_good(db, [guest.uuid for guest in guests])
    return query.page(
        guests,
        lambda guest: GuestCoverageAnswer.of(guest, last_good=last_good.get(guest.uuid)),
        lambda _last: str(skipped + query.limit),
    )
