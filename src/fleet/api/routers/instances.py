"""`/instances`."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Any, Final, Unpack

from anyio import sleep
from anyio.to_thread import run_sync
from fastapi import Query, Request
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.create_route import CreateRoute
from fleet.api.dependencies import KEY_PARAMETER, CallerDep, ContextDep, InstancePath, RetryKeyDep, retry_key
from fleet.api.dry_run import takes_dry_run
from fleet.api.instance_schemas import (
    AcceptedAnswer,
    ConsoleAnswer,
    CreatedAnswer,
    ForkBody,
    InstanceAnswer,
    InstanceSearch,
    MigrateBody,
    MigrationPreview,
    RebootBody,
    StartBody,
    StopBody,
    UpdatedAnswer,
    instance_answer,
)
from fleet.api.paging import Page
from fleet.api.problems import errors, problem
from fleet.api.resize_schemas import ResizeAnswer, ResizeBody
from fleet.api.routers.events import EventQuery, TimelineAnswer
from fleet.api.routers.rebalance import room_answer
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.api.tag_view import TagView
from fleet.api.throttles import ConsoleThreads, CpuThrottle
from fleet.ledger.networks import unknown_guests
from fleet.ledger.records import instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.history import repeated_events
from fleet.ledger.records.instance_queries.instance_search import InstanceFilters, Position
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.snapshots import snapshot_policies, unsaved_guests
from fleet.ledger.records.task_state import tasks
from fleet.model.access.permissions import Permission
from fleet.model.errors import Forbidden, NoSuch
from fleet.model.expected_values import require_unchanged
from fleet.model.instances.guest_warnings import guest_warnings, is_quick_to_check
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest, Name, Reason
from fleet.model.snapshots.snapshot_coverage import PolicyUse
from fleet.model.snapshots.snapshot_minimum import GuestChoices
from fleet.names import SYSTEM
from fleet.placement.explain.brief import as_sentence, brief_of
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import guest_settings
from fleet.services.explaining.explain import Explanation, explain_again
from fleet.services.explaining.stop_advice import checked_stop_advice
from fleet.services.explaining.timeline import refused_create
from fleet.services.explaining.why import WhyAnswer, why
from fleet.services.inventory import guest_lacks
from fleet.services.monitoring import hardware_map
from fleet.services.operations import acceptance
from fleet.services.operations.changes.resize_requests import Resizing, finished_resize, resize_instance
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation import joining
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.create_batch import WaitingCreate
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.moves import overridden_rules
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.operations.moves.migration_destinations import ONLY_ADMIN_NAMES_NODE
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.node import node_queries
from fleet.services.operations.power.power import change_power
from fleet.services.scheduling import misspellings
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import make_room
from fleet.services.tasks.steps import expected_seconds

router = make_router("instances", "/instances")
OFFSET_MAX: Final = 2**53
CHARACTER_BYTES_MAX: Final = 4
POLL_SECONDS: Final = 0.05
UNNAMED: Final = ForkBody()
FROM_DISK: Final = StartBody()
GRACEFUL: Final = StopBody()
SOFT: Final = RebootBody()
ANYWHERE: Final = MigrateBody()
OPERATION: Final[dict[str, Any]] = {
    "status_code": 202,
    "response_model": AcceptedAnswer,
    "responses": {200: {"model": AcceptedAnswer, "description": "Nothing is left to do"}, **errors(404, 409)},
}


def visible_instance(ctx: Context, caller: Caller, uuid: str) -> InstanceView:
    found = instances.get(ctx.database, uuid)
    reach = caller.reach
    if found is None or not (reach is None or reach.covers(found.namespace, found.tags)):
        raise NoSuch("instance")
    return TagView.of(ctx.database, caller).instances([found])[0]


def visible_page(
    ctx: Context,
    caller: Caller,
    limit: int,
    after: Position | None = None,
    namespace: str | None = None,
    **filters: Unpack[InstanceFilters],
) -> tuple[list[InstanceView], Position | None]:
    db = ctx.database
    views, last = instances.page(db, namespaces.reach_in(db, caller, namespace), limit, after, **filters)
    return TagView.of(db, caller).instances(views), last


def require_timeline(ctx: Context, caller: Caller, uuid: str) -> None:
    """A refused create has a timeline, but no instance, and so no tag."""
    if caller.rights.tag is not None or refused_create(ctx.database, uuid, caller.scope) is None:
        visible_instance(ctx, caller, uuid)


def require_right_to_identity(caller: Caller, body: InstanceRequest) -> None:
    if body.fixed_addresses and not caller.may(Permission.CHOOSE_ADDRESSES):
        raise Forbidden("only the admin can name addresses, because namespaces can share a network")
    if body.virtual_hardware.smbios_uuid and not caller.may(Permission.CHOOSE_ADDRESSES):
        raise Forbidden("only the admin can name an SMBIOS UUID, because other programs know a machine by it")


async def waives_backup(ctx: Context, caller: Caller, namespace: str, body: InstanceRequest) -> bool:
    """Return whether the admin makes an exception for a tenant's new guest. Raises Forbidden if the tenant tries."""
    is_off = body.snapshot_policy is PolicyUse.OFF
    is_plain = not (is_off or body.snapshot_every_seconds or body.data_disks)
    if is_plain or body.external or namespace == SYSTEM:
        return False
    may_waive = caller.may(Permission.WAIVE_SAFEGUARDS)
    has_root = bool(body.disk_gb or body.snapshot or (body.image and "disk_gb" not in body.model_fields_set))
    choices = GuestChoices.of(body.stored(), has_root=has_root)
    require = partial(snapshot_policies.require_minimum, ctx.database, namespace, GuestChoices(), choices)
    return await run_sync(partial(require, may_waive=may_waive)) or (is_off and may_waive)


def refusal_response(
    ctx: Context, refusal: Refusal, room: Callable[[], dict[str, Any]] = dict, nearest: Sequence[str] = ()
) -> Response:
    def advice() -> dict[str, Any]:
        found: dict[str, Any] = {}
        brief = brief_of(refusal.decision) if refusal.decision else None
        if brief and refusal.afterword:
            brief = brief._replace(cause=f"{brief.cause} {as_sentence(refusal.afterword)}")
        if brief:
            found["brief"] = brief._asdict()
        if refusal.remedies:
            found["remedies"] = [remedy.as_dict() for remedy in refusal.remedies()]
            found |= room()
        return found

    extra = {
        "errors": [{"field": refusal.stage, "message": refusal.detail}] if refusal.code == "invalid_request" else None,
        "stage": refusal.stage or None,
        "transient": refusal.transient,
        "counts": refusal.counts,
        "short_resources": list(refusal.short_resources) or None,
        "decision_id": refusal.decision_id,
        "nearest": nearest or None,
        **refusal.extra,
        **(ctx.cpu_budget.spend(ctx.elapsed, advice) or {}),
    }
    return problem(refusal.code, refusal.detail, **extra)


def _refused_create(ctx: Context, caller: Caller, namespace: str, body: InstanceRequest, refusal: Refusal) -> Response:
    offers_room = caller.may(Permission.CHOOSE_NODES) and not body.make_room
    room = partial(room_answer, ctx, namespace, body) if offers_room else dict
    nearest = misspellings.of_refusal(
        ctx, refusal.code, [body.placement.node], body.image, sees_nodes=caller.may(Permission.SEE_NODES)
    )
    return refusal_response(ctx, refusal, room, nearest)


def _with_warnings(content: dict[str, Any], warnings: Sequence[str]) -> dict[str, Any]:
    return {**content, "warnings": list(warnings)} if warnings else content


def sees_nodes(ctx: Context, caller: Caller) -> bool:
    return caller.may(Permission.SEE_NODES) or ctx.configuration().show_nodes_to_tenants


def label_warnings(ctx: Context, caller: Caller, request: InstanceRequest) -> list[str]:
    return misspellings.label_warnings(ctx, request) if sees_nodes(ctx, caller) else []


def _spelling_warnings(ctx: Context, caller: Caller, namespace: str, body: InstanceRequest) -> tuple[str, ...]:
    return (*misspellings.tag_warnings(ctx, namespace, body), *label_warnings(ctx, caller, body))


def _answers(ctx: Context, caller: Caller, views: list[InstanceView]) -> list[InstanceAnswer]:
    held = hardware_map.of_instances(ctx.database, views)
    if held and not sees_nodes(ctx, caller):
        held = {}
    lacks = guest_lacks.of_instances(ctx.database, views)
    return [instance_answer(view, held.get(view.uuid), lacks.get(view.uuid, ())) for view in views]


def accepted_response(result: object) -> Response:
    answer = AcceptedAnswer.of(result)
    content = _with_warnings(answer.model_dump(exclude={"warnings"}), answer.warnings)
    if answer.operation_id is None:
        return json_response(content)
    return json_response(content, 202, {"Location": f"/operations/{answer.operation_id}"})


@needs(Permission.MANAGE_GUESTS)
@takes_dry_run
async def create(request: Request, ctx: ContextDep, caller: CallerDep, body: InstanceRequest) -> Response:
    """Choose a node and reserve capacity on it. The node's worker then creates the guest, unless it is external."""
    # This is the hot path: `CreateRoute` passes these four arguments, and no response model is applied.
    require_right_to_identity(caller, body)
    key = await retry_key(request, caller, request.headers.get("idempotency-key"))
    namespace = caller.namespace
    if body.namespace not in {None, namespace}:
        namespace = await run_sync(namespaces.target, ctx.database, caller, body.namespace)
    if body.make_room and not caller.may(Permission.CHOOSE_NODES):
        raise Forbidden("only the admin can make room, because that moves the instances of other namespaces")
    is_waived = await waives_backup(ctx, caller, namespace, body)
    if body.make_room:
        created = await run_sync(partial(make_room.create, ctx, namespace, body, key, by=caller.by))
    elif ctx.database.is_dry_run:  # a batch commits
        created = await run_sync(partial(create_instance, ctx, namespace, body, key, by=caller.by))
    else:
        created = await request.app.state.batcher.create(
            WaitingCreate(namespace, body, key, by=caller.by), len(await request.body())
        )
    if isinstance(created, Refusal):
        return await run_sync(_refused_create, ctx, caller, namespace, body, created)
    if is_waived:
        await run_sync(unsaved_guests.waive, ctx.database, [created.uuid])
    content = {
        "uuid": created.uuid,
        "node": created.node or None,
        "decision_id": created.decision_id,
        "operation_id": created.operation_id or None,
        "state": created.state,
    }
    if body.make_room and await run_sync(tasks.get, ctx.database, created.uuid) is not None:
        content["task_id"] = created.uuid
    warnings = created.warnings
    if body.ssh_keys or body.user_data:
        # A thread delays the answer, so that the client's next create can miss the next batch.
        warnings += guest_warnings(body) if is_quick_to_check(body) else await run_sync(guest_warnings, body)
    if body.fixed_addresses:
        warnings += await run_sync(joining.address_warnings, ctx, body)
    if body.snapshot:
        warnings += await run_sync(guest_settings.copy_warnings, ctx.database, namespace, body.snapshot)
    if (body.placement_rules or body.affinity_spec) and misspellings.may_misspell_tags(body):
        warnings += await run_sync(_spelling_warnings, ctx, caller, namespace, body)
    content = _with_warnings(content, warnings)
    return json_response(content, 201 if created.node else 202, {"Location": f"/instances/{created.uuid}"})


router.add_api_route(
    "",
    create,
    methods=["POST"],
    route_class_override=CreateRoute,
    operation_id="instance_create",
    status_code=201,
    response_model=CreatedAnswer,
    responses={202: {"model": CreatedAnswer, "description": "It waits for capacity"}, **errors(404, 409, 422, 507)},
    openapi_extra={"parameters": [KEY_PARAMETER]},
)


@router.get("", operation_id="instance_list")
@needs(Permission.READ_GUESTS)
def list_instances(
    ctx: ContextDep, caller: CallerDep, query: Annotated[InstanceSearch, Query()]
) -> Page[InstanceAnswer]:
    """List instances, newest first. Deleted instances appear only with `state=deleted`."""
    after = Position(*position) if (position := query.position()) else None
    views, last = visible_page(ctx, caller, query.limit, after, query.namespace, **query.filters())
    cursor = None if last is None else f"{last.at_us}.{last.uuid}"
    return Page(items=_answers(ctx, caller, views), next_cursor=cursor)


@router.get("/{uuid}", operation_id="instance_show", responses=errors(404, 409))
@needs(Permission.READ_GUESTS)
def show_instance(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> InstanceAnswer:
    """Show an instance, with the actions that it accepts now. A guest that only its node knows gets 409."""
    try:
        instance = visible_instance(ctx, caller, uuid)
    except NoSuch:
        unknown_guests.require_unreported(ctx.database, uuid)  # after a 404, Terraform would create a second guest
        raise
    answer = _answers(ctx, caller, [instance])[0]
    tag_view = TagView.of(ctx.database, caller)
    refusals = acceptance.actions(ctx.database, instance, caller)
    answer.actions = {action: reason and tag_view.text(reason) for action, reason in refusals.items()}
    return answer


@router.patch("/{uuid}", operation_id="instance_update", response_model=UpdatedAnswer, responses=errors(404, 409))
@needs(Permission.MANAGE_GUESTS, has_preview=True)
def update(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: InstanceUpdate) -> Response:
    """Change an instance's name, tags, metadata, constraints, protection, restart policy, interfaces or rate limits.

    An update that newly breaks a constraint of this or another instance is refused unless `force` is set.
    """
    result = update_instance(ctx, uuid, caller.scope, body, permissions=caller.permissions, by=caller.by)
    if isinstance(result, Refusal):
        return refusal_response(ctx, result)
    answer = _answers(ctx, caller, [result.instance])[0].model_dump()
    return json_response(answer | {"changed": result.changed, "warnings": result.warnings})


@router.delete("/{uuid}", operation_id="instance_delete", **OPERATION)
@needs(Permission.MANAGE_GUESTS)
@takes_dry_run
def delete(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, *, delete_disks: bool = False) -> Response:
    """Delete an instance. Its capacity is released when the guest is gone, or at once if it is external or lost.

    A protected instance is refused, and a pending one stops waiting. An adopted guest keeps its disks unless
    `delete_disks` is set. A warning says when its snapshots from the cluster's policy expire.
    """
    return accepted_response(delete_instance(ctx, uuid, caller.scope, delete_disks=delete_disks, by=caller.by))


@router.get("/{uuid}/events", operation_id="instance_events", responses=errors(404))
@needs(Permission.READ_GUESTS)
def instance_events(
    ctx: ContextDep, caller: CallerDep, uuid: InstancePath, search: EventQuery, *, stages: bool = True
) -> Page[TimelineAnswer]:
    """List an instance's events. Also works for a refused create.

    With `stages=false`, a placement is one event, and `GET /decisions/{uuid}/events` has its stages.
    """
    require_timeline(ctx, caller, uuid)
    return search.instance_timeline(ctx, caller, uuid, stages=stages)


@router.get("/{uuid}/why", operation_id="instance_why", response_model=WhyAnswer, responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def instance_why(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, expected: Name | None = None) -> Response:
    """Explain how affinity affected the placement, and why the instance is not on the node `expected`."""
    hide_nodes = not sees_nodes(ctx, caller)
    return json_response(why(ctx, visible_instance(ctx, caller, uuid), expected, hide_nodes=hide_nodes).model_dump())


@router.post("/{uuid}/start", operation_id="instance_start", **OPERATION)
@needs(Permission.CHANGE_POWER)
@takes_dry_run
def start(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: StartBody = FROM_DISK) -> Response:
    """Start an instance, restore a sleeping one, or resume a paused one. Does nothing if it is running or starting.

    The body is optional.
    """
    if body.new_tpm:  # it gives up the guest's secrets for good
        caller.require(Permission.MANAGE_GUESTS)
    from_cdrom = body.boot == "cdrom"
    return accepted_response(
        change_power(
            ctx, uuid, caller.home, OperationKind.START, from_cdrom=from_cdrom, new_tpm=body.new_tpm, by=caller.by
        )
    )


@router.post("/{uuid}/stop", operation_id="instance_stop", **OPERATION)
@needs(Permission.CHANGE_POWER)
@takes_dry_run
def stop(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: StopBody = GRACEFUL) -> Response:
    """Ask the guest to shut down; after its timeout, the stop fails. It keeps its capacity. The body is optional."""
    stopping = change_power(
        ctx,
        uuid,
        caller.home,
        OperationKind.STOP,
        force=body.force,
        shutdown_seconds=body.shutdown_seconds,
        by=caller.by,
    )
    return accepted_response(stopping)


@router.post("/{uuid}/reboot", operation_id="instance_reboot", **OPERATION)
@needs(Permission.CHANGE_POWER)
@takes_dry_run
def reboot(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: RebootBody = SOFT) -> Response:
    """Restart the guest. A stopped instance is refused. The body is optional."""
    return accepted_response(change_power(ctx, uuid, caller.home, OperationKind.REBOOT, force=body.hard, by=caller.by))


@router.post(
    "/{uuid}/fork",
    operation_id="instance_fork",
    status_code=201,
    response_model=CreatedAnswer,
    responses=errors(404, 409, 422, 507),
)
@needs(Permission.MANAGE_GUESTS)
@takes_dry_run
def fork_instance(
    ctx: ContextDep,
    caller: CallerDep,
    uuid: InstancePath,
    key: RetryKeyDep,
    body: ForkBody = UNNAMED,
) -> Response:
    """Create an instance on the same node from a copy of this one's disks. The body is optional."""
    if body.force and not caller.may(Permission.EXCEED_LIMITS):
        raise Forbidden("only the admin can force a fork")
    request = fork_request(visible_instance(ctx, caller, uuid), body.name)
    created = fork(ctx, uuid, request, force=body.force, retry_key=key, by=caller.by)
    if isinstance(created, Refusal):
        return refusal_response(ctx, created)
    content = CreatedAnswer.of(created).model_dump(exclude={"task_id", "warnings"})
    return json_response(_with_warnings(content, created.warnings), 201, {"Location": f"/instances/{created.uuid}"})


@router.post(
    "/{uuid}/resize",
    operation_id="instance_resize",
    status_code=202,
    response_model=ResizeAnswer,
    responses={200: {"model": ResizeAnswer, "description": "Nothing is left to do"}, **errors(404, 409, 507)},
)
@needs(Permission.MANAGE_GUESTS)
@takes_dry_run
async def resize(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: ResizeBody) -> Response:
    """Resize an instance on its node, or migrate it if the increase does not fit there.

    The answer to a shrink waits up to 15 s for the guest, so that the next request can use the released capacity.
    """

    def explain_as_stopped() -> Explanation:
        return explain_again(
            ctx,
            uuid,
            Reason.RESIZE,
            target=body.amounts(),
            resources=body.custom_resources,
            dedicated=body.dedicated,
            huge_pages_mb=body.huge_pages_mb,
            as_stopped=True,
        )

    @checked_stop_advice(explain_as_stopped)
    def begin() -> Resizing | Refusal:
        visible_instance(ctx, caller, uuid)
        return resize_instance(
            ctx,
            uuid,
            body.amounts(),
            resources=body.custom_resources,
            dedicated=body.dedicated,
            huge_pages_mb=body.huge_pages_mb,
            deadline_seconds=body.deadline_seconds,
            expected=body.expected,
            names_nodes=sees_nodes(ctx, caller),
            by=caller.by,
        )

    result = await run_sync(begin)
    if isinstance(result, Refusal):
        return await run_sync(refusal_response, ctx, result)
    is_under_way = result.operation_id is not None and not ctx.database.is_dry_run
    for _ in range(round(result.wait_seconds / POLL_SECONDS) if is_under_way else 0):
        await sleep(POLL_SECONDS)
        if finished := await run_sync(finished_resize, ctx, result):
            result = finished
            break
    sizes = result.sizes
    answer = ResizeAnswer.of(result, **sizes.target._asdict(), pending_resize=sizes if sizes.is_pending else None)
    content = _with_warnings(answer.model_dump(exclude={"warnings"}), result.warnings)
    if result.operation_id is None:
        return json_response(content)
    return json_response(content, 202, {"Location": f"/operations/{result.operation_id}"})


@router.get("/{uuid}/console", operation_id="instance_console", responses=errors(404, 409))
@needs(Permission.USE_CONSOLES)
async def console(
    request: Request,
    ctx: ContextDep,
    caller: CallerDep,
    uuid: InstancePath,
    offset: Annotated[int, Query(ge=-OFFSET_MAX, le=OFFSET_MAX, description="negative: from the end")] = 0,
    limit: Annotated[int, Query(ge=CHARACTER_BYTES_MAX, le=node_queries.LIMIT_MAX)] = node_queries.LIMIT_DEFAULT,
) -> ConsoleAnswer:
    """Read the console log from byte `offset`. The node keeps only its end. To follow it, pass `next_offset`."""
    threads: ConsoleThreads = request.app.state.console_threads
    async with threads.lookups.hold(caller.namespace):
        view = await run_sync(visible_instance, ctx, caller, uuid)
    text = await threads.run(caller.namespace, view.node, partial(node_queries.read_console, ctx, view, offset, limit))
    await run_sync(
        repeated_events.record, ctx.database, [Event("instance", view.uuid, "console log read", {}, by=caller.by)]
    )
    return ConsoleAnswer.of(text)


@router.post(
    "/{uuid}/migrate",
    operation_id="instance_migrate",
    status_code=202,
    response_model=AcceptedAnswer,
    responses={200: {"model": MigrationPreview, "description": "A preview"}, **errors(404, 409, 507)},
)
@needs(Permission.MANAGE_GUESTS, has_preview=True)
async def migrate(
    request: Request, ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: MigrateBody = ANYWHERE
) -> Response:
    """Move an instance to another node. The guest stays running, paused or stopped. The body is optional."""
    may_choose = caller.may(Permission.CHOOSE_NODES)
    if body.node is not None and not may_choose:
        raise Forbidden(ONLY_ADMIN_NAMES_NODE)
    if body.bandwidth_mb is not None and not may_choose:  # a slow copy holds up the node's other migrations
        raise Forbidden("only the admin chooses the bandwidth of a migration")

    def refused(refusal: Refusal) -> Response:
        nearest = misspellings.of_refusal(
            ctx, refusal.code, [body.node], "", sees_nodes=caller.may(Permission.SEE_NODES)
        )
        return refusal_response(ctx, refusal, nearest=nearest)

    def explain_as_stopped() -> Explanation:
        return explain_again(ctx, uuid, Reason.MIGRATE, node=body.node, replaces_devices=may_choose, as_stopped=True)

    def on_expected_node() -> InstanceView:
        instance = visible_instance(ctx, caller, uuid)  # the migration commits only while the instance is on this node
        require_unchanged(body.expected, {"node": instance.node}, {"node": body.node})
        return instance

    @checked_stop_advice(explain_as_stopped)
    def preview() -> Response:
        instance = on_expected_node()
        forecast = Forecast(ctx)
        to = forecast.migrate(instance, body.node, replaces_devices=may_choose)
        acceptance.require_accepted(OperationKind.MIGRATE, acceptance.read_situation(ctx.database, uuid, None))
        if isinstance(to, Refusal):
            return refused(to)
        seconds = expected_seconds(
            ctx,
            1,
            destinations={instance.uuid: to},
            memory_mb=instance.memory_mb,
            source=instance.node or "",
            bandwidth_mb=body.bandwidth_mb,
        )
        shown = to if sees_nodes(ctx, caller) else None
        content = MigrationPreview.of(instance, to=shown, expected_seconds=seconds).model_dump(exclude={"warnings"})
        warnings = forecast.warnings(instance.uuid)
        if body.node is not None:
            warnings += overridden_rules.warnings(ctx, instance, to)
        return json_response(_with_warnings(content, warnings))

    @checked_stop_advice(explain_as_stopped)
    def begin() -> Response:
        instance = on_expected_node()
        result = migrate_instance(
            ctx, instance, body.node, replaces_devices=may_choose, bandwidth_mb=body.bandwidth_mb, by=caller.by
        )
        return refused(result) if isinstance(result, Refusal) else accepted_response(result)

    if body.dry_run:
        throttle: CpuThrottle = request.app.state.explain_throttle
        return await throttle.run(caller.namespace, preview)
    return await run_sync(begin)
