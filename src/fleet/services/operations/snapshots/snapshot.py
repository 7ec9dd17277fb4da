"""Taking a disk snapshot: the request, and the reports of its node. Their side is `agent/snapshots/snapshot.py`.

| step                       | leaves                                          | after a crash, the next attempt   |
|----------------------------|-------------------------------------------------|-----------------------------------|
| request                    | the row, in state `creating`                    |                                   |
| `begin`                    | holds on the parents                            | chooses them again                |
| the copy, piece by piece   | files in `incoming`, and their sizes in the row | releases these, and copies again  |
| a piece that has no room   | the size that was refused, in the schedule      |                                   |
| the read-back of each file | the file under its SHA-256                      | removes it, and copies again      |
| `streamed`: the manifest   | a complete snapshot in the store                | only commits it                   |
| `streamed`: the commit     | the state `ready`; the rotation follows         |                                   |

`snapshot_pieces.py` has the pieces and the read-back.

If the node dies, the operation waits for it, until an evacuation or the node's removal cancels it.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.plan import Plan
from fleet.ledger.records import images, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.ledger.records.snapshots import disk_snapshots, history_clock, saved_guests, snapshot_schedules
from fleet.ledger.records.snapshots.disk_snapshots import Adding, Completing
from fleet.model.access.actor import Actor
from fleet.model.access.reach import Reach
from fleet.model.access.rights import TagLimit
from fleet.model.conditions.condition import one_line
from fleet.model.errors import Conflict, NameTaken, OperationLeaseLost
from fleet.model.input_errors import invalid
from fleet.model.instances.sizes import Size
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import SCHEDULED, OperationView, WorkResult, deadline_behind
from fleet.model.operations.operation_params import SnapshotParams
from fleet.model.snapshots.descent import certain_after
from fleet.model.snapshots.disk_snapshot import (
    FREEZE_PROBLEM_CHARACTERS_MAX,
    VARIABLES,
    Content,
    DiskSnapshot,
    DiskSnapshotState,
    Link,
)
from fleet.services.base.calls import NodeCallLane
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.disk_snapshots import catalogue, chains, checks, guest_settings, history, limits
from fleet.services.disk_snapshots.sharing import proven_store, unless_hanging
from fleet.services.disk_snapshots.store import DiskSnapshotStore, Manifest
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.engine.guest_facts import firmware_of
from fleet.services.operations.engine.held_operation import HeldOperation, Text, operation_call
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, settled_sizes, submit
from fleet.services.operations.obstacles import When, unconfirmed_problem
from fleet.services.operations.snapshots import snapshot_policy
from fleet.telemetry import get_logger, logged_errors

DEADLINE_SECONDS: Final = 3600
DEADLINE_SECONDS_PER_GB: Final = 120
NAME_KEPT_CHARACTERS: Final = 40  # of the instance's name; leaves room for the time and a part of the uuid
COPIES_MAX: Final = 2  # concurrent snapshots on one node; its guests need the disk and the CPUs too

SHA256: Final = re.compile("[0-9a-f]{64}")

_log = get_logger(__name__)


# The request


@dataclass(frozen=True, slots=True)
class SnapshotRequested:
    uuid: str
    name: str
    instance_uuid: str
    operation_id: str
    state: str = DiskSnapshotState.CREATING


def take_snapshot(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    name: str | None,
    retry_key: RetryKey | None = None,
    *,
    tag: TagLimit | None = None,
    by: Actor,
) -> SnapshotRequested:
    """Under a `tag`, a name is free if only hidden snapshots have it. A refusal would give them away."""

    def make(keyed: Keyed | None) -> SnapshotRequested:
        require_accepted(OperationKind.SNAPSHOT, read_situation(ctx.database, uuid, namespace), When.EVER)
        return queue_snapshot(ctx, uuid, name=name, store=proven_store(ctx), keyed=keyed, tag=tag, by=by)

    return once(ctx.database, retry_key, make, lambda first: SnapshotRequested(**first), status=202)


def queue_snapshot(
    ctx: Context,
    uuid: str,
    *,
    name: str | None = None,
    scheduled: bool = False,
    store: DiskSnapshotStore | None = None,
    keyed: Keyed | None = None,
    tag: TagLimit | None = None,
    by: Actor,
) -> SnapshotRequested:
    """The reconciler has no `store`, so the room for its snapshots is first checked in `begin`."""
    for _ in range(TRIES_MAX):
        situation = read_situation(ctx.database, uuid, None)
        require_accepted(OperationKind.SNAPSHOT, situation)
        instance = situation.instance
        queue = situation.queue
        snapshot = _new_snapshot(ctx, instance, settled_sizes(instance, queue).current, name, tag, scheduled=scheduled)
        snapshot = snapshot_policy.with_requirement(ctx.database, snapshot)
        if store is None:
            limits.require_maximum(ctx, snapshot)
        else:
            limits.require_room(ctx, store, snapshot)
        requested = SnapshotRequested(snapshot.uuid, snapshot.name, uuid, snapshot.operation_uuid)
        plan = replace(
            _plan(Adding(snapshot, tag=tag), instance, queue, by), key=(keyed, asdict(requested)) if keyed else None
        )
        if submit(ctx, plan, "api_after_snapshot_commit_before_wake"):
            return requested
    raise Conflict(CONTENDED)


def deadline_seconds(disk_gb: int) -> int:
    return DEADLINE_SECONDS + DEADLINE_SECONDS_PER_GB * disk_gb


def _new_snapshot(
    ctx: Context, instance: InstanceView, size: Size, name: str | None, tag: TagLimit | None, *, scheduled: bool
) -> DiskSnapshot:
    db = ctx.database
    uuid = ctx.new_uuid()
    now = datetime.fromtimestamp(now_us(db) / 1e6, UTC)
    chosen = name or f"{instance.name[:NAME_KEPT_CHARACTERS]}-{now:%Y%m%d-%H%M%S}"
    if disk_snapshots.listing(db, Reach(instance.namespace, tag), 1, name=chosen):
        if name:
            raise NameTaken(f"namespace {instance.namespace} has a snapshot named {name}; choose another name")
        chosen = f"{chosen}-{uuid[-6:]}"
    return DiskSnapshot(
        uuid=uuid,
        name=chosen,
        namespace=instance.namespace,
        instance_uuid=instance.uuid,
        instance_name=instance.name,
        operation_uuid=ctx.new_uuid(),
        cpus=size.cpus,
        memory_mb=size.memory_mb,
        disk_gb=size.disk_gb,
        pool=instance.pool,
        data_disks=instance.data_disks,
        image=instance.image,
        image_id=instance.image_id,
        firmware=firmware_of(instance, images.by_id(db, instance.image_id or "")),
        scheduled=scheduled,
        rotating=scheduled,
    )


def _plan(adding: Adding, instance: InstanceView, queue: Sequence[OperationView], by: Actor) -> Plan:
    assert instance.node_id is not None
    snapshot = adding.snapshot
    copied_gb = sum(disk.size_gb for disk in instance.disks if disk.snapshot)
    operation = NewOperation(
        uuid=snapshot.operation_uuid,
        kind=OperationKind.SNAPSHOT,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=instance.node_id,
        step=SCHEDULED if snapshot.scheduled else "",
        known=[earlier.uuid for earlier in queue],
        params=SnapshotParams(snapshot=snapshot.uuid).stored(),
        deadline_seconds=deadline_behind(queue, deadline_seconds(copied_gb)),
        by=by,
    )
    payload = {"operation": operation.uuid, "snapshot": snapshot.uuid, "name": snapshot.name}
    return Plan(
        changes=(InstanceChange(uuid=instance.uuid, states=POWERED, on_node=instance.node_id),),
        operation=operation,
        disk_snapshot=adding,
        events=(Event("instance", instance.uuid, "instance snapshot requested", payload, by=by),),
    )


# The reports of the node. They use the store.


@dataclass(frozen=True, slots=True)
class SnapshotJob:
    disks: tuple[str, ...]  # the names of those to copy
    sizes_gb: Mapping[str, int]  # what the ledger has for them
    parent_sums: Mapping[str, Content] = field(default_factory=dict)  # by the name of each disk that has a parent
    rate_mb: int = 0  # per second; 0: no limit


def being_taken(operation: HeldOperation) -> DiskSnapshot:
    snapshot = disk_snapshots.get(operation.db, SnapshotParams.of(operation.leased.params).snapshot)
    if snapshot is None or snapshot.state is not DiskSnapshotState.CREATING:
        raise OperationLeaseLost
    return snapshot


@operation_call("snapshot.begin", OperationKind.SNAPSHOT, lane=NodeCallLane.STORE)
def begin(operation: HeldOperation) -> SnapshotJob | WorkResult:
    """The worker has removed what an earlier attempt left on the node."""
    operation.require_charge()
    leased = operation.leased
    snapshot = being_taken(operation)
    try:
        store = proven_store(operation.ctx)
        if store.has(snapshot.uuid):
            return _complete(operation, store.manifest(snapshot.uuid).snapshot)
        store.remove_incoming(snapshot.uuid)
        # A schedule would otherwise repeat a copy that did not fit every few minutes.
        needed_bytes = snapshot_schedules.needed_bytes(operation.db, leased.instance_uuid) if snapshot.scheduled else 0
        limits.require_room(operation.ctx, store, snapshot, needed_bytes)
    except Conflict as error:
        return operation.end(*operation.ending(error.detail))
    if interruption := operation.interruption() or snapshot_policy.closed_window(operation.db, snapshot):
        return operation.end(interruption.state, interruption.reason)
    if leased.attempts > leased.attempts_max:
        return operation.end(OperationState.FAILED, f"{leased.attempts_max} attempts ended without an answer")
    if operation.is_blocked():
        return operation.wait_while(operation.is_blocked)
    instance = operation.instance()
    if instance is None or instance.state not in {*POWERED, InstanceState.DELETING}:
        return operation.end(OperationState.FAILED, "its instance has no guest")
    if problem := unconfirmed_problem(instance, ()):
        return operation.end(OperationState.FAILED, problem)
    if operations.running_before(operation.db, leased) >= COPIES_MAX:
        return operation.wait("waits for other snapshots on its node")
    # The earlier operations have ended by now. The disk's charge limits the copy, whose real size `streamed` records.
    size = instance.sizes.current._replace(disk_gb=instance.disk_gb)
    stored = history.descent_of(operation.db, instance)
    taken_at_us = history_clock.next_moment_us(operation.db, instance.uuid)
    descent = certain_after(stored.descent, taken_at_us - 1)
    if descent != stored.descent:
        change = operation.change(as_of_us=instance.updated_at_us, descent=replace(stored, descent=descent))
        submit(operation.ctx, Plan(changes=(change,)))
    snapshot = replace(
        snapshot,
        taken_at_us=taken_at_us,
        descent=descent,
        pool=instance.pool,
        data_disks=instance.data_disks,
        data_contents={},
        links={},
        **size._asdict(),
    )
    if instance.data_disks:
        snapshot = replace(snapshot, disk_ids=instance.disk_ids)
    saved_guests.save(operation.db, snapshot.uuid, guest_settings.of(instance))
    names = tuple(disk.name for disk in snapshot.disks)
    links = chains.choose_parents(operation.ctx, store, snapshot)
    disk_snapshots.begin_copy(operation.db, replace(snapshot, links=links))
    parent_uuids = {name: link.parent for name, link in links.items() if link.parent}
    parents = disk_snapshots.stored(operation.db, set(parent_uuids.values())) if parent_uuids else {}
    return SnapshotJob(
        disks=names,
        sizes_gb={disk.name: disk.size_gb for disk in snapshot.disks},
        parent_sums={name: parents[uuid].links[name].sums for name, uuid in parent_uuids.items()},
        rate_mb=operation.ctx.configuration().snapshot_rate_mb if snapshot.scheduled else 0,
    )


@operation_call("snapshot.streamed", OperationKind.SNAPSHOT, lane=NodeCallLane.STORE)
def streamed(
    operation: HeldOperation,
    contents: Mapping[str, Content],
    increments: Sequence[str],
    *,
    frozen: bool,
    freeze_problem: str | None = None,
) -> WorkResult:
    """`contents` has what was read back, by part. The node may have dropped a parent, so it names the increments."""
    reserved = being_taken(operation)
    expected_parts = reserved.contents.keys() - {VARIABLES}
    if not reserved.links or contents.keys() - {VARIABLES} != expected_parts:
        raise Conflict(f"the node has sent the parts {', '.join(contents)} instead of {', '.join(expected_parts)}")
    if not all(map(reserved.is_increment, increments)):
        raise Conflict("the node has sent an increment of a disk that has no parent")
    links = {
        name: link if name in increments else Link(planned_links=link.planned_links)
        for name, link in reserved.links.items()
    }
    if freeze_problem:
        freeze_problem = one_line(freeze_problem[:FREEZE_PROBLEM_CHARACTERS_MAX])
    snapshot = replace(reserved, links=links, variables_size_bytes=0, frozen=frozen, freeze_problem=freeze_problem)
    for part, content in contents.items():
        if not SHA256.fullmatch(content.sha256):  # it becomes a part of a path
            raise invalid("contents", f"the {part} has no SHA-256")
        snapshot = snapshot.with_part(part, content)
    return _publish(operation, snapshot)


def _publish(operation: HeldOperation, snapshot: DiskSnapshot) -> WorkResult:
    snapshot = replace(snapshot, state=DiskSnapshotState.READY)
    store = proven_store(operation.ctx)
    if not store.has(snapshot.uuid):
        if interruption := operation.interruption():
            store.remove_incoming(snapshot.uuid)
            return operation.end(interruption.state, interruption.reason)
        snapshot = checks.checked_uploads(store, snapshot)
        guest = saved_guests.get(operation.db, snapshot.uuid)
        store.publish(Manifest.of(snapshot, catalogue.image_of(operation.db, snapshot), guest))
    return _complete(operation, store.manifest(snapshot.uuid).snapshot)


def _complete(operation: HeldOperation, snapshot: DiskSnapshot) -> WorkResult:
    ctx = operation.ctx
    cause = {"error": snapshot.freeze_problem} if snapshot.freeze_problem else {}
    event = operation.event(
        "instance snapshot taken",
        "warning" if snapshot.freeze_problem else "info",
        snapshot=snapshot.uuid,
        name=snapshot.name,
        size_bytes=snapshot.stored_bytes,
        frozen=snapshot.frozen,
        **cause,
    )
    try:
        operation.settle(Plan(disk_snapshot=Completing(snapshot), events=(event,)))
    except OperationLeaseLost:
        if disk_snapshots.get(operation.db, snapshot.uuid) is None:  # otherwise another attempt completes it
            disk_snapshots.abandon(operation.db, snapshot.uuid)
        raise
    if snapshot.scheduled:
        with logged_errors(_log, "snapshot.not_rotated", instance_id=snapshot.instance_uuid):  # the next one does it
            catalogue.rotate(ctx, snapshot.instance_uuid)
    return WorkResult.DONE


@operation_call("snapshot.failed", OperationKind.SNAPSHOT, lane=NodeCallLane.STORE)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    uuid = SnapshotParams.of(operation.leased.params).snapshot
    result = operation.end(*operation.ending(error))
    with logged_errors(_log, "snapshot.files_left", snapshot=uuid):
        unless_hanging(lambda: DiskSnapshotStore(operation.ctx.settings).remove_incoming(uuid))
    return result
