"""What a lost instance keeps of its guest, so that an evacuation or its node's return can bring it back."""

from collections.abc import Sequence
from typing import Any, Final

from fleet.ledger.capacity import rescues
from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.snapshots.disk_snapshots import LeavingRotation
from fleet.model.lifecycle import SLEEPING, InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import (
    CREATING_STEP,
    STALE_MEMORY,
    OperationView,
)
from fleet.model.storage.disk_actions import DiskAction
from fleet.model.virtual_hardware import begins_blank
from fleet.services.operations.changes import resize
from fleet.services.operations.kinds import KINDS
from fleet.services.operations.moves import evacuate
from fleet.services.recovery import disk_switches

LISTED_MAX: Final = 100  # operations of one instance
_WAS_RUNNING: Final = "was_running"  # a fact, because `lost_from` is overwritten if the node dies afterwards
_RESUMED_AS: Final = {SLEEPING: InstanceState.STOPPED, STALE_MEMORY: InstanceState.RUNNING}


def loss_of(instance: InstanceView, queue: Sequence[OperationView], error: str) -> InstanceChange:
    """Return the change that makes an instance lost. It keeps what an evacuation needs to know of the guest."""
    lost = InstanceChange(
        uuid=instance.uuid,
        states={instance.state},
        as_of_us=instance.updated_at_us,
        to_state=InstanceState.LOST,
        lost_from=wanted_state(instance, queue),
        error=error,
        guest=_lasting_facts(instance),
        next_size=resize.unreported_sizes(instance, queue),
    )
    return rescues.marked_over(disk_switches.at_fence(lost, instance, queue), instance)


def facts_without_domain(instance: InstanceView) -> dict[str, Any]:
    """Return what an instance in `error` keeps of its guest, so that a revival makes the same guest."""
    facts = _lasting_facts(instance)
    if has_run_last(instance):
        facts[_WAS_RUNNING] = True
    return facts


def has_run_last(instance: InstanceView) -> bool:
    """Whether its guest was running when it disappeared."""
    state = instance.lost_from if instance.state is InstanceState.LOST else wanted_state(instance, ())
    if state == InstanceState.ERROR:
        return _WAS_RUNNING in instance.guest
    return state in {InstanceState.RUNNING, STALE_MEMORY}


def _lasting_facts(instance: InstanceView) -> dict[str, Any]:
    return {name: value for name, value in instance.guest.items() if name not in {"addresses", "ports"}}


def rotation_after_loss(uuid: str, queue: Sequence[OperationView]) -> LeavingRotation | None:
    """A restore may have replaced disks, or leave blank ones. Their snapshots must not displace the earlier ones."""
    ends_restore = any(operation.kind is OperationKind.RESTORE for operation in queue)
    return LeavingRotation(uuid) if ends_restore else None


def has_no_guest(instance: InstanceView, queue: Sequence[OperationView]) -> bool:
    """Whether the instance is a failed create, or an unfinished fork, which only its own node could complete."""
    if instance.state is InstanceState.CREATING:
        return all(operation.kind is not OperationKind.CREATE for operation in queue)
    state = instance.lost_from if instance.state is InstanceState.LOST else instance.state
    return state == InstanceState.ERROR


def may_have_domain(db: Database, uuid: str) -> bool:
    """Whether a create or a fork may have defined the domain. It then needs its charge when the node returns."""
    for operation in operations.listing(db, LISTED_MAX, instance=uuid):
        if operation.kind is OperationKind.FORK:
            return operation.was_leased
        if operation.kind is OperationKind.CREATE:
            return operation.step.startswith(CREATING_STEP)
    return True


def may_have_installed(db: Database, instance: InstanceView) -> bool:
    """Whether the guest of an unfinished create may have run on its blank disk, which a new create would lose."""
    if not begins_blank(instance.request):
        return False
    # An evacuation that creates it boots it too. Only the report of its failure proves that the guest has not run.
    return may_have_domain(db, instance.uuid) or any(
        operation.kind is OperationKind.EVACUATE
        and operation.step == CREATING_STEP
        and operation.state is not OperationState.FAILED
        for operation in operations.listing(db, LISTED_MAX, instance=instance.uuid)
    )


def wanted_state(instance: InstanceView, queue: Sequence[OperationView]) -> str:
    """Return the state that the instance would have reached, for `lost_from`."""
    if has_no_guest(instance, queue):
        return InstanceState.ERROR
    if any(operation.discards_memory for operation in queue):
        return STALE_MEMORY
    # Without a stop before it, a start would only have resumed the paused rescue system.
    only_resumes = instance.is_in_rescue and not any(
        operation.kind in {OperationKind.STOP, OperationKind.END_RESCUE} and operation.cancel_requested_at is None
        for operation in queue
    )
    if instance.state is not InstanceState.CREATING and not only_resumes:
        for operation in reversed(queue):
            state = KINDS[operation.kind].lost_as
            if state is not None and operation.cancel_requested_at is None:
                return state
    if instance.is_in_rescue:
        return InstanceState.STOPPED
    return SLEEPING if instance.sleeping else instance.state  # a pause has ended with the node's power


def stale_memory(instance: InstanceView, abandoned: OperationView) -> tuple[InstanceChange, ...]:
    """Return the change that marks a lost instance if this move may have booted it with one of its disks."""
    actions = evacuate.planned_actions(abandoned, instance) if abandoned.kind is OperationKind.EVACUATE else {}
    if DiskAction.KEPT in actions.values() and abandoned.was_leased and instance.lost_from == InstanceState.RUNNING:
        return (InstanceChange(uuid=instance.uuid, lost_from=STALE_MEMORY),)
    return ()


def state_without_loss(instance: InstanceView) -> InstanceState:
    """Return its state, or for a lost instance the one that it gets back with its node."""
    if instance.state is not InstanceState.LOST:
        return instance.state
    former = instance.lost_from or InstanceState.STOPPED
    return _RESUMED_AS.get(former) or InstanceState(former)
