"""The request to move a disk to another pool. `move_disk.py` has the steps that follow."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import disk_moves
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, node_registry
from fleet.ledger.plan import Outdated
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import Actor
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.errors import Conflict, NotFound
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.input_errors import invalid, shown
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operations.operation import OperationView, deadline_behind
from fleet.model.operations.operation_params import DiskMoveParams
from fleet.model.spelling import suggestion
from fleet.model.storage import storage_pools
from fleet.model.storage.disk_move import DiskMove
from fleet.placement.moves.receivers import surviving_pools
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.disks.disk_requests import ChangingDisk, require_known_pool
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, own_instance, submit
from fleet.services.operations.obstacles import When
from fleet.services.scheduling.disk_admission import admit_plan
from fleet.services.scheduling.place import Refusal

DEADLINE_SECONDS: Final = 3600
DEADLINE_SECONDS_PER_GB: Final = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedMove:
    """A request that only a lack of room can still refuse."""

    instance: InstanceView
    queue: Sequence[OperationView]
    move: DiskMove
    disk: Disk  # as it is afterwards

    @property
    def disks(self) -> tuple[Disk, ...]:
        """All disks, as they are afterwards."""
        return self.move.found_in(self.move.to_pool).listed(self.instance.disks)


def move_disk(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    name: str,
    pool: str,
    *,
    expected: Values | None = None,
    names_nodes: bool = False,
    by: Actor,
) -> ChangingDisk | Refusal:
    """`names_nodes`: a refusal may name the nodes that have room."""
    for _ in range(TRIES_MAX):
        checked = check_move(ctx.database, uuid, namespace, name, pool, expected)
        if isinstance(checked, ChangingDisk):
            return checked
        instance = checked.instance
        assert instance.node_id is not None
        seconds = DEADLINE_SECONDS + DEADLINE_SECONDS_PER_GB * checked.disk.size_gb
        operation = NewOperation(
            uuid=ctx.new_uuid(),
            kind=OperationKind.MOVE_DISK,
            instance_uuid=uuid,
            namespace=instance.namespace,
            node_id=instance.node_id,
            known=[earlier.uuid for earlier in checked.queue],
            params=DiskMoveParams.for_move(checked.move).stored(),
            deadline_seconds=deadline_behind(checked.queue, seconds),
            by=by,
        )
        payload = {"operation": operation.uuid, **checked.move.as_payload()}
        plan = replace(
            disk_moves.recording(ctx.database, instance, checked.move, charges_spare=True),
            operation=operation,
            events=(Event("instance", uuid, "disk move requested", payload, by=by),),
            fault="api_before_disk_commit",
        )
        chosen = admit_plan(ctx, instance, checked.disks, plan, names_nodes=names_nodes)
        if isinstance(chosen, Refusal):
            return chosen
        if not isinstance(chosen, Outdated):
            ctx.fault("api_after_disk_commit_before_wake")
            ctx.wake(WakeUp(operation.uuid, operation.node_id))
            return replace(answer_for(instance, checked.disk, operation.uuid), warnings=chosen.warnings)
    raise Conflict(CONTENDED)


def check_move(
    db: Database, uuid: str, namespace: str | None, name: str, pool: str, expected: Values | None
) -> CheckedMove | ChangingDisk:
    """Return the answer if the disk is in that pool already, or on its way there."""
    situation = read_situation(db, uuid, namespace)
    instance = situation.instance
    queue = situation.queue
    require_accepted(OperationKind.MOVE_DISK, situation, When.SOON)
    present = _disk_named(instance, name)
    moved = replace(present, pool=pool)
    for earlier in queue:
        is_same = earlier.kind is OperationKind.MOVE_DISK and DiskMoveParams.of(earlier.params).disk == name
        goes_on = earlier.cancel_requested_at is None and not earlier.is_disk_recovery
        if is_same and goes_on and DiskMoveParams.of(earlier.params).pool == pool:
            return answer_for(instance, moved, earlier.uuid)
    if present.pool == pool and (instance.disk_move is None or instance.disk_move.disk != name):
        return answer_for(instance, present, None)
    require_unchanged(expected, {"pool": present.pool}, {"pool": pool})
    require_known_pool(db, pool)
    require_accepted(OperationKind.MOVE_DISK, situation)
    _require_online(db, instance, pool)
    return CheckedMove(
        instance=instance, queue=queue, move=DiskMove(disk=name, from_pool=present.pool, to_pool=pool), disk=moved
    )


def assume_current(ctx: Context, uuid: str, name: str, pool: str, *, by: Actor) -> ChangingDisk:
    """Take the admin's word for which copy is current, after a node has died during the switch."""
    for _ in range(TRIES_MAX):
        instance = own_instance(ctx.database, uuid, None)
        disk = _disk_named(instance, name)
        move = instance.disk_move
        if instance.state not in {InstanceState.LOST, InstanceState.ERROR} or move is None or move.disk != name:
            raise Conflict(f"the instance was not lost during a move of disk {name}", state=str(instance.state))
        if pool not in move.pools:
            raise invalid("pool", f"the copies of disk {name} are in {move.from_pool} and {move.to_pool}")
        if not move.is_in_doubt:
            if pool == disk.pool:
                return answer_for(instance, disk, None)
            # The copy that an evacuation has found may have died with the node.
            is_shared = disk.pool in _surviving_pools(ctx.database, instance)
            if is_shared or not move.fenced_in_switch or migration.reservation(ctx.database, uuid):
                raise Conflict(f"the current copy of disk {name} is in pool {disk.pool}")
        plan = disk_moves.recording(ctx.database, instance, move.found_in(pool), charges_spare=False)
        event = Event(
            "instance", uuid, "copy of a disk assumed current", {"disk": name, "pool": pool}, "warning", by=by
        )
        submit(ctx, replace(plan, events=(event,)))
    raise Conflict(CONTENDED)


def answer_for(instance: InstanceView, disk: Disk, operation_id: str | None) -> ChangingDisk:
    return ChangingDisk(
        uuid=instance.uuid, state=instance.shown_state, operation_id=operation_id, disk=disk, needs_restart=False
    )


def _surviving_pools(db: Database, instance: InstanceView) -> frozenset[str]:
    nodes = {node.node_id: node for node in abilities.listing(db)}
    if instance.node_id not in nodes:
        return frozenset()
    return surviving_pools(nodes[instance.node_id], nodes.values(), [disk.pool for disk in instance.disks])


def _require_online(db: Database, instance: InstanceView, target: str) -> None:
    """Placement would report a missing pool as a lack of room, and does not look at the pool that the disk leaves."""
    node = node_registry.get(db, instance.node or "")
    samples = storage_pools.pools_in(node.metrics if node else {})
    for pool in sorted({target, *(disk.pool for disk in instance.disks)} - {DEFAULT_POOL}):
        if pool not in samples:
            raise Conflict(f"the instance's node lacks the pool {pool}, and a disk moves only within its node")
        if samples[pool].offline:
            raise Conflict(f"pool {pool} is offline on the instance's node; try again when it is back")


def _disk_named(instance: InstanceView, name: str) -> Disk:
    disks = {disk.name: disk for disk in instance.disks if disk.size_gb}
    if name not in disks:
        advice = suggestion(name, disks) or f"; it has {', '.join(disks) or 'none'}"
        raise NotFound(f"instance {instance.name} has no disk {shown(name)}{advice}", missing="disk")
    return disks[name]
