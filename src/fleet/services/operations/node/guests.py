"""What a worker reads and reports without an operation: its abilities, and the state of its guests."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import Final

from fleet.config import ConfigError
from fleet.ledger import updates
from fleet.ledger.apply import apply
from fleet.ledger.capacity import rescues
from fleet.ledger.networks import interface_changes, members
from fleet.ledger.nodes import blocks, node_registry, outages
from fleet.ledger.plan import Plan
from fleet.ledger.records import events, instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import CancelRequest
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import FLEET
from fleet.model.config.machine_config import MACHINE_KEYS
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.domain import DomainRecord, PauseReason, StopCause
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.fencing.blocks import BlockState
from fleet.model.guest import Guest
from fleet.model.input_errors import invalid
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, RestartPolicy
from fleet.model.nodes.abilities import Abilities
from fleet.model.nodes.node import NodeState
from fleet.model.operations.operation import OperationView
from fleet.model.power.power_events import OOM_KILLED, PAUSED, START_REQUESTED, STARTED_ON_NODE, STOPPED_BY
from fleet.model.power.rescue import Rescue
from fleet.model.request import is_name
from fleet.model.storage.storage_pools import resource_name
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.operations.engine.definition import record_of
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.power import end_rescue, restart, shutdown, sleep
from fleet.services.operations.snapshots import snapshot_schedule

PANIC_EVENT_SECONDS: Final = 60  # between two of one guest, which can panic and reboot for ever
ABILITIES_CHARACTERS_MAX: Final = 98_304  # every cluster view contains them; a VLAN takes about 80
FAILURES: Final = frozenset({StopCause.CRASHED, StopCause.PANICKED})
_START_CAUSES: Final = {StopCause.HOST: "its node was restarted", StopCause.BLOCKED: "its node was blocked in Ceph"}


@dataclass(frozen=True, slots=True)
class WantedRecord:
    node: str
    record: DomainRecord


def on_node(scope: NodeScope, node_id: int, uuid: str) -> InstanceView | None:
    scope.require(node_id)
    instance = instances.get(scope.db, uuid)
    return instance if instance and instance.node_id == node_id and not instance.external else None


def report_worker(scope: NodeScope, node: str, abilities: Abilities) -> bool:
    """False: the node is not registered."""
    scope.require(node)
    if scope.node and len(repr(abilities)) > ABILITIES_CHARACTERS_MAX:
        raise invalid("abilities", f"must have at most {ABILITIES_CHARACTERS_MAX} characters")
    if scope.node and abilities.landing:
        try:  # other nodes open this URI, and some of libvirt's transports run a command
            MACHINE_KEYS["NODE_MIGRATION_URI"].parse(abilities.landing.uri or "-")
        except ConfigError:
            raise invalid("abilities.landing.uri", "is not a valid NODE_MIGRATION_URI") from None
    return node_registry.report_worker(scope.db, node, asdict(abilities))


@node_call("guests.list")
def listing(scope: NodeScope, node: str) -> list[Guest]:
    scope.require(node)
    return instances.guests(scope.db, node)


@node_call("guests.record")
def record(scope: NodeScope, uuid: Id) -> WantedRecord | None:
    """Return what the instance's domain should keep. None: it is no guest of the caller, or is being moved."""
    instance = instances.get(scope.db, uuid)
    if instance is None or instance.node is None or not scope.allows(instance.node_id):
        return None
    if instance.external or instance.state not in POWERED or migration.reservation(scope.db, uuid):
        return None
    return WantedRecord(instance.node, record_of(instance))


@node_call("guests.offer_record")
def offer_record(scope: NodeScope, uuid: Id, record: DomainRecord) -> bool:
    """Give the ledger a domain's record, if that is newer. False: the domain must keep it."""
    instance = instances.get(scope.db, uuid)
    if instance is None or instance.node_id is None or instance.external or not scope.allows(instance.node_id):
        return False
    return not updates.is_behind(scope.db, instance, record) or updates.take_record(scope.db, uuid, record)


@node_call("guests.confirm_networks")
def confirm_networks(scope: NodeScope, uuid: Id, revision: int | None) -> None:
    """The domain has the networks of this revision. A later one brings its own confirmation."""
    instance = instances.get(scope.db, uuid)
    if instance and instance.node_id is not None and scope.allows(instance.node_id) and instance.revision == revision:
        interface_changes.free_left(scope.db, instance)


@node_call("guests.confirm_reset")
def confirm_reset(scope: NodeScope, uuid: Id, reset_id: Id) -> None:
    """The guest has the new UEFI variables that its owner has asked for."""
    instance = instances.get(scope.db, uuid)
    if instance and instance.node_id is not None and scope.allows(instance.node_id):
        updates.end_reset(scope.db, uuid, reset_id)


@node_call("guests.facts")
def report_facts(scope: NodeScope, node_id: int, uuid: Id, guest: GuestInfo) -> None:
    scope.require(node_id)
    apply(scope.db, [Plan(changes=(InstanceChange(uuid=uuid, on_node=node_id, guest=facts_of(guest)),))])
    if guest.addresses:
        members.follow_report(scope.db, uuid, node_id)


@node_call("guests.user_data")
def report_user_data(scope: NodeScope, node_id: int, uuid: Id, user_data: str) -> None:
    """After a rebuild of the ledger, take the user data from the guest's seed, so that a move writes the same seed."""
    scope.require(node_id)
    instances.restore_user_data(scope.db, uuid, node_id, user_data)


@node_call("guests.state")
def report_state(
    scope: NodeScope,
    node_id: int,
    uuid: Id,
    as_of_us: int,
    *,
    running: bool,
    cause: StopCause | None,
    oom_kill: bool = False,
) -> None:
    """Record that a domain runs or is shut off, unless an unfinished operation will write its own result."""
    instance = _unchanged(scope, node_id, uuid, as_of_us)
    if instance is None:
        return
    if cause == StopCause.HOST:  # the guests restart now, and the host may fail before its first sample
        outages.end_shutdown(scope.db, node_id)
    if instance.is_in_rescue and not running:  # neither a restart policy nor a host's boot may start the broken root
        scope.call(end_rescue.report_ended, node_id, uuid, as_of_us)
        return
    change = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=as_of_us)
    where = {"node": instance.node}
    start = None
    if running and instance.state is InstanceState.STOPPED:
        change = replace(change, to_state=InstanceState.RUNNING)
        event = Event("instance", uuid, STARTED_ON_NODE, where, by=FLEET)
    elif not running and instance.sleeping != (cause == StopCause.SAVED):
        change = replace(change, to_state=InstanceState.STOPPED, sleeping=not instance.sleeping)
        event = Event(
            "instance", uuid, STOPPED_BY[StopCause.FORCED] if instance.sleeping else sleep.ASLEEP, where, by=FLEET
        )
    elif running or instance.state is InstanceState.STOPPED or cause is None:
        return
    elif cause in _START_CAUSES:
        start = restart.start_after_failure(scope.ctx, instance)
        payload = {"operation": start.uuid, "force": False, "cause": _START_CAUSES[cause]}
        event = Event("instance", uuid, START_REQUESTED, payload, by=FLEET)
    else:
        message = OOM_KILLED if oom_kill and cause == StopCause.CRASHED else STOPPED_BY[cause]
        error = message if cause in FAILURES else None
        change = replace(change, to_state=InstanceState.STOPPED, error=error)
        event = Event("instance", uuid, message, where, "error" if error else "info", by=FLEET)
        if cause == StopCause.GUEST:
            start = shutdown.start_after_late_reboot(scope.ctx, instance)
    queue = operations.unfinished(scope.db, uuid)
    if _may_change_state(queue):
        return
    plan = Plan(changes=(change,), operation=start, events=(event,))
    if change.error and instance.restart is RestartPolicy.ON_FAILURE:
        plan = restart.with_restart(scope.ctx, instance, plan)
    if plan.operation is not None:
        cancels = [CancelRequest(earlier.uuid) for earlier in queue if earlier.kind is OperationKind.MOVE_DISK]
        plan = replace(plan, changes=(*plan.changes, *cancels))
    if submit(scope.ctx, plan) and plan.operation is not None:  # the start would wait for the whole copy
        snapshot_schedule.cancel_among(scope.ctx, queue, by=FLEET)


def _may_change_state(queue: Sequence[OperationView]) -> bool:
    """A snapshot or the move of a disk can take hours, and neither changes nor writes the state of its guest."""
    return any(operation.kind not in {OperationKind.SNAPSHOT, OperationKind.MOVE_DISK} for operation in queue)


@node_call("guests.pause")
def report_pause(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int, reason: PauseReason | None) -> None:
    """Record that a guest is paused, or with None that it continues. An unfinished operation may be the cause."""
    instance = _unchanged(scope, node_id, uuid, as_of_us)
    if instance is None or instance.pause_reason == reason or _may_change_state(operations.unfinished(scope.db, uuid)):
        return
    change = InstanceChange(
        uuid=uuid,
        states={instance.state},
        as_of_us=as_of_us,
        to_state=InstanceState.RUNNING,
        pause_reason=reason and str(reason),
        panicked=instance.panicked,
    )
    if reason is None:
        event = Event("instance", uuid, "guest was resumed on its node", {"node": instance.node}, by=FLEET)
    else:
        event = Event("instance", uuid, PAUSED, {"node": instance.node, "reason": str(reason)}, "warning", by=FLEET)
    apply(scope.db, [Plan(changes=(change,), events=(event,))])


@node_call("guests.rescue")
def report_rescue(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int, rescue: Rescue) -> None:
    """Record and charge a rescue that a restored or rebuilt ledger lacks."""
    instance = _unchanged(scope, node_id, uuid, as_of_us)
    if instance is None or instance.rescue is not None or operations.unfinished(scope.db, uuid):
        return
    if not is_name(rescue.image) or not 0 < rescue.disk_gb <= _pool_size_gb(scope, instance):  # it passes no guard
        raise invalid("rescue", "must name an image, and have a disk that is no larger than its pool")
    plan = rescues.beginning(scope.db, instance, Rescue(image=rescue.image, disk_gb=rescue.disk_gb))
    (begun,) = plan.changes
    assert isinstance(begun, InstanceChange)
    # A new revision would hide the domain's newer record.
    running = replace(begun, states=POWERED, to_state=InstanceState.RUNNING, revises=None)
    event = Event("instance", uuid, "rescue system started", {"node": instance.node}, by=FLEET)
    apply(scope.db, [replace(plan, changes=(running,), events=(event,))])


def _pool_size_gb(scope: NodeScope, instance: InstanceView) -> int:
    node = node_registry.get(scope.db, instance.node or "")
    if node is None or node.row is None:
        return 0
    if instance.pool == DEFAULT_POOL:
        return node.row.limits.disk_gb or 0
    return sum(supply.total for supply in node.supplies if supply.name == resource_name(instance.pool))


@node_call("guests.may_resume")
def may_resume(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int) -> bool:
    """Whether a guest that a failed write has paused belongs to this node alone, and no work relies on its pause."""
    queue = operations.unfinished(scope.db, uuid)
    instance = _unchanged(scope, node_id, uuid, as_of_us)  # read second, to see the result of a finished operation
    if instance is None or instance.pause_reason != PauseReason.IO_ERROR or instance.disk_move or queue:
        return False
    node = node_registry.get(scope.db, instance.node or "")
    if node is None or node.state is NodeState.MISSING:  # its fencing may have begun
        return False
    block = blocks.get(scope.db, node.name)
    return block is None or block.state is BlockState.NONE


@node_call("guests.panic")
def report_panic(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int, *, has_rebooted: bool) -> bool:
    """Mark an instance whose guest goes on with its panic, or remove the mark. False: it has changed; look again."""
    instance = _unchanged(scope, node_id, uuid, as_of_us)
    if instance is None:
        return False
    change = InstanceChange(
        uuid=uuid,
        states={instance.state},
        as_of_us=as_of_us,
        to_state=InstanceState.RUNNING,
        panicked=not has_rebooted,
    )
    if has_rebooted or _has_recent_panic(scope, uuid):
        return submit(scope.ctx, Plan(changes=(change,)))
    event = Event("instance", uuid, STOPPED_BY[StopCause.PANICKED], {"node": instance.node}, "error", by=FLEET)
    return submit(scope.ctx, Plan(changes=(change,), events=(event,)))


def _has_recent_panic(scope: NodeScope, uuid: str) -> bool:
    message = STOPPED_BY[StopCause.PANICKED]
    wanted = events.EventFilter(
        object_type="instance", object_id=uuid, message=message, since_seconds=PANIC_EVENT_SECONDS
    )
    return bool(events.search(scope.db, wanted).events)


def _unchanged(scope: NodeScope, node_id: int, uuid: str, as_of_us: int) -> InstanceView | None:
    """Return the instance if it has a guest on the node, and is as the node read it before it looked at the domain."""
    instance = on_node(scope, node_id, uuid)
    return instance if instance and instance.updated_at_us == as_of_us and instance.state in POWERED else None
