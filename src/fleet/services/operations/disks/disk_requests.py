"""The requests to add, change and remove a data disk. `data_disks.py` has the steps that follow."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, Self

from fleet.ledger.capacity import disk_charges
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, supplies
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import Actor
from fleet.model.data_disks import DATA_DISKS_MAX
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.errors import Conflict, NotFound
from fleet.model.expected_values import Values, require_as_expected, require_unchanged
from fleet.model.input_errors import invalid, shown
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import NEXT_START, OperationView, deadline_behind
from fleet.model.spelling import suggestion
from fleet.model.storage import storage_pools
from fleet.model.storage.disk_change import CHANGE_KINDS, DiskChange
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.disks.data_disks import DEADLINE_SECONDS
from fleet.services.operations.engine import awaited_copies
from fleet.services.operations.engine.guest_facts import SATA_DISKS
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, submit
from fleet.services.operations.obstacles import When
from fleet.services.scheduling.disk_admission import admit_disks
from fleet.services.scheduling.place import Refusal

_REQUESTED: Final = {
    OperationKind.ADD_DISK: "disk add requested",
    OperationKind.RESIZE_DISK: "disk resize requested",
    OperationKind.REMOVE_DISK: "disk remove requested",
}


@dataclass(frozen=True, slots=True)
class AddDisk:
    disk: Disk

    @property
    def name(self) -> str:
        return self.disk.name


@dataclass(frozen=True, slots=True)
class UpdateDisk:
    name: str
    size_gb: int | None = None  # None: it stays, like the next
    snapshot: bool | None = None
    expected: Values | None = None


@dataclass(frozen=True, slots=True)
class RemoveDisk:
    name: str
    expected: Values | None = None


DiskRequest = AddDisk | UpdateDisk | RemoveDisk
_KIND_OF: Final = {
    AddDisk: OperationKind.ADD_DISK,
    UpdateDisk: OperationKind.RESIZE_DISK,
    RemoveDisk: OperationKind.REMOVE_DISK,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangingDisk:
    uuid: str
    state: str
    operation_id: str | None  # None: nothing is left to do
    disk: Disk
    needs_restart: bool | None  # None: only its node knows whether the guest has a free port
    warnings: tuple[str, ...] = ()

    @classmethod
    def from_json(cls, kept: Mapping[str, Any]) -> Self:
        return cls(**{**kept, "disk": Disk(**kept["disk"]), "warnings": tuple(kept["warnings"])})


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedRequest:
    """A request that only a lack of room can still refuse."""

    instance: InstanceView
    queue: Sequence[OperationView]
    change: DiskChange
    kind: OperationKind | None  # None: it needs no new operation
    under_way: str | None  # the open operation that it repeats
    may_lack_port: bool

    @property
    def data_disks(self) -> list[Disk]:
        """What the request charges. A removed disk stays until its file is gone."""
        return self.change.listed_in(self.instance.data_disks)

    @property
    def grows(self) -> bool:
        return self.kind in {OperationKind.ADD_DISK, OperationKind.RESIZE_DISK}

    def answer(self, operation_id: str | None) -> ChangingDisk:
        return ChangingDisk(
            uuid=self.instance.uuid,
            state=self.instance.shown_state,
            operation_id=operation_id,
            disk=self.change.disk,
            needs_restart=None if self.may_lack_port else False,
        )


def change_disk(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    wanted: DiskRequest,
    *,
    retry_key: RetryKey | None = None,
    names_nodes: bool = False,
    by: Actor,
) -> ChangingDisk | Refusal:
    """`names_nodes`: a refusal may name the nodes that have room."""

    def make(keyed: Keyed | None) -> ChangingDisk | Refusal:
        for _ in range(TRIES_MAX):
            checked = check(ctx.database, uuid, namespace, wanted)
            if checked.kind is None:
                result: ChangingDisk | Refusal | None = _write_option(ctx, checked, by)
            else:
                result = _queue_operation(ctx, checked, keyed, names_nodes=names_nodes, by=by)
            if result is not None:
                return result
        raise Conflict(CONTENDED)

    return once(ctx.database, retry_key, make, ChangingDisk.from_json, status=202)


def finished_add(db: Database, expected: ChangingDisk) -> ChangingDisk | None:
    """Return the actual result, or None while the operation runs. Raises Conflict if it did not succeed."""
    operation = operations.get(db, expected.operation_id or "")
    if operation is None or operation.finished_at is None:
        return None
    if operation.state is not OperationState.DONE:
        problem = f"the add of disk {expected.disk.name} ended as {operation.state}: {operation.error}"
        raise Conflict(problem, operation=operation.uuid)
    return replace(expected, needs_restart=operation.step == NEXT_START)


def check(db: Database, uuid: str, namespace: str | None, wanted: DiskRequest) -> CheckedRequest:
    situation = read_situation(db, uuid, namespace)
    instance = situation.instance
    queue = situation.queue
    require_accepted(_KIND_OF[type(wanted)], situation, When.SOON)

    changes = (operation for operation in queue if operation.kind in CHANGE_KINDS)
    earlier = next((change for change in changes if DiskChange.of(change.params).disk.name == wanted.name), None)
    kind = None
    if earlier is not None:
        change = _repeated(instance, earlier, wanted)
    elif isinstance(wanted, AddDisk):
        change = _added(db, instance, wanted.disk)
        kind = OperationKind.ADD_DISK
    elif isinstance(wanted, RemoveDisk):
        present = _data_disk(instance, wanted.name)
        require_as_expected(wanted.expected, {**asdict(present), "id": instance.disk_ids.get(present.name)})
        _require_unpluggable(instance, present.name, queue)
        change = DiskChange(present, present.size_gb)
        kind = OperationKind.REMOVE_DISK
    else:
        change = _updated(instance, wanted)
        if change.disk.size_gb != change.previous_size_gb:
            kind = OperationKind.RESIZE_DISK
    if kind is not None:
        require_accepted(kind, situation)
    return CheckedRequest(
        instance=instance,
        queue=queue,
        change=change,
        kind=kind,
        under_way=earlier.uuid if earlier else None,
        may_lack_port=isinstance(wanted, AddDisk) and _has_real_process(db, instance),
    )


def require_known_pool(db: Database, pool: str) -> None:
    if pool != DEFAULT_POOL:
        declared = supplies.declared_names(db)
        if storage_pools.resource_name(pool) not in declared:
            raise invalid("pool", storage_pools.unknown_pool(pool, declared))


def _added(db: Database, instance: InstanceView, disk: Disk) -> DiskChange:
    if any(present.name == disk.name for present in instance.disks):
        raise invalid("name", f"instance {instance.name} has a disk {disk.name} already; choose another name")
    if len(instance.data_disks) >= DATA_DISKS_MAX:
        raise invalid("name", f"an instance has at most {DATA_DISKS_MAX} data disks; grow or remove one of them")
    require_known_pool(db, disk.pool)
    return DiskChange(disk, None)


def _updated(instance: InstanceView, wanted: UpdateDisk) -> DiskChange:
    present = _data_disk(instance, wanted.name)
    size_gb = wanted.size_gb or present.size_gb
    snapshot = present.snapshot if wanted.snapshot is None else wanted.snapshot
    before = {"size_gb": present.size_gb, "snapshot": present.snapshot}
    require_unchanged(wanted.expected, before, {"size_gb": size_gb, "snapshot": snapshot})
    if size_gb < present.size_gb:
        problem = f"disk {present.name} has {present.size_gb} GiB and cannot shrink, because that would delete data"
        raise invalid("size_gb", problem)
    return DiskChange(replace(present, size_gb=size_gb, snapshot=snapshot), present.size_gb)


def _repeated(instance: InstanceView, earlier: OperationView, wanted: DiskRequest) -> DiskChange:
    """Raises Conflict unless the disk's open operation leads to what is wanted."""
    disk = DiskChange.of(earlier.params).disk
    match wanted:
        case AddDisk():
            is_same = earlier.kind is OperationKind.ADD_DISK and wanted.disk == disk
        case RemoveDisk():
            is_same = earlier.kind is OperationKind.REMOVE_DISK
        case UpdateDisk():
            is_same = earlier.kind is not OperationKind.REMOVE_DISK and wanted.size_gb in {None, disk.size_gb}
    if not is_same or earlier.cancel_requested_at is not None:
        raise Conflict(f"disk {disk.name} has an unfinished {earlier.kind}; wait for it", operation=earlier.uuid)
    snapshot = wanted.snapshot if isinstance(wanted, UpdateDisk) else None
    return _updated(instance, UpdateDisk(disk.name, snapshot=snapshot))


def _data_disk(instance: InstanceView, name: str) -> Disk:
    if name == ROOT:
        remedy = f"`fleet instance resize {instance.uuid} --disk SIZE` grows it"
        raise invalid("name", f"the root disk is in every snapshot, and goes only with its instance; {remedy}")
    disks = {disk.name: disk for disk in instance.data_disks}
    if name not in disks:
        advice = suggestion(name, disks) or f"; it has {', '.join(disks) or 'none'}"
        raise NotFound(f"instance {instance.name} has no data disk {shown(name)}{advice}", missing="disk")
    return disks[name]


def _require_unpluggable(instance: InstanceView, name: str, queue: Sequence[OperationView]) -> None:
    """Behind other work, such as a stop, only the node can tell."""
    if name in instance.guest.get(SATA_DISKS, ()) and not instance.is_off and not queue:
        stop = f"`fleet instance stop {instance.uuid}`"
        raise Conflict(f"disk {name} is on SATA, so it cannot be unplugged; stop the guest first, with {stop}")


def _has_real_process(db: Database, instance: InstanceView) -> bool:
    node = None if instance.is_off else node_registry.get(db, instance.node or "")
    return node is not None and node.worker is not None  # a simulated node reports no abilities


def _write_option(ctx: Context, checked: CheckedRequest, by: Actor) -> ChangingDisk | None:
    """None: the instance has changed since it was read."""
    instance = checked.instance
    disk = checked.change.disk
    if disk not in instance.data_disks:
        assert instance.node_id is not None
        plan = disk_charges.plan_for(ctx.database, instance, checked.data_disks, instance.unconfirmed_disks)
        event = Event("instance", instance.uuid, "disk updated", {"disk": disk.name, "snapshot": disk.snapshot}, by=by)
        if not submit(ctx, replace(plan, events=(event,))):
            return None
        ctx.wake(WakeUp(instance.uuid, instance.node_id, instance.updated_at_us))  # for the domain's record
    return checked.answer(checked.under_way)


def _queue_operation(
    ctx: Context, checked: CheckedRequest, keyed: Keyed | None, *, names_nodes: bool, by: Actor
) -> ChangingDisk | Refusal | None:
    """None: the instance or its queue has changed since it was read."""
    instance = checked.instance
    assert checked.kind is not None
    assert instance.node_id is not None
    awaited = None if checked.grows else awaited_copies.to_await(ctx.database, instance.uuid)
    operation = NewOperation(
        uuid=ctx.new_uuid(),
        kind=checked.kind,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=instance.node_id,
        known=[earlier.uuid for earlier in checked.queue],
        params=checked.change.stored(awaited),
        deadline_seconds=deadline_behind(checked.queue, DEADLINE_SECONDS),
        by=by,
    )
    answer = checked.answer(operation.uuid)
    payload = {"operation": operation.uuid, **checked.change.as_payload()}
    plan = Plan(
        key=None if keyed is None else (keyed, asdict(answer)),
        operation=operation,
        events=(Event("instance", instance.uuid, _REQUESTED[checked.kind], payload, by=by),),
        fault="api_before_disk_commit",
    )
    if not checked.grows:
        as_read = InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us, revision=instance.revision)
        is_written = submit(ctx, replace(plan, changes=(as_read,)), "api_after_disk_commit_before_wake")
        return answer if is_written else None
    unconfirmed = {*instance.unconfirmed_disks, checked.change.disk.name}
    chosen = admit_disks(ctx, instance, checked.data_disks, unconfirmed, plan, names_nodes=names_nodes)
    if isinstance(chosen, Outdated):
        return None
    if isinstance(chosen, Refusal):
        return chosen
    ctx.fault("api_after_disk_commit_before_wake")
    ctx.wake(WakeUp(operation.uuid, operation.node_id))
    return replace(answer, warnings=chosen.warnings)
