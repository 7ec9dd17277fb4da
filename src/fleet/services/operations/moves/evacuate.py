"""The ledger's side of an evacuation, for its destination."""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger import takeovers
from fleet.ledger.plan import Plan, SettleMove
from fleet.ledger.records import operations
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Ending, OperationUpdate
from fleet.ledger.records.queue import migration
from fleet.ledger.records.queue.migration import Reservation
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import LeavingRotation
from fleet.model.capacity.resources import Amounts
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import OperationLeaseLost
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import (
    CREATING_STEP,
    RECEIVING_STEP,
    STALE_MEMORY,
    EvacuationMethod,
    LeasedOperation,
    StoredOperation,
    WorkResult,
)
from fleet.model.operations.operation_params import Displacement, EvacuationParams
from fleet.model.storage import disk_actions, disk_identity
from fleet.model.storage.disk_actions import DiskAction, DiskActions
from fleet.model.storage.disk_identity import DiskIds
from fleet.services.disk_snapshots import history
from fleet.services.operations.boot import boot_settings, second_copies
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine import disk_waits
from fleet.services.operations.engine.definition import Definition, definition_from, definition_of
from fleet.services.operations.engine.guest_facts import facts_of, facts_with_disk, with_missing_tpm
from fleet.services.operations.engine.held_operation import (
    OVERDUE,
    Details,
    HeldOperation,
    LeaseSeconds,
    Text,
    operation_call,
)
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.engine.undo import Leftovers, abort_move, leftovers_of
from fleet.services.operations.moves import displaced_disks
from fleet.services.operations.power import end_rescue
from fleet.services.operations.snapshots import restored_virtual_hardware

CLEAN_UP_SECONDS: Final = 2.0
ORIGINAL_SECONDS: Final = 5.0
_ROOT_ACTIONS: Final[dict[str, DiskAction]] = {
    EvacuationMethod.RESTART: DiskAction.KEPT,
    EvacuationMethod.RESTORE: DiskAction.RESTORED,
    EvacuationMethod.REBUILD: DiskAction.REBUILT,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class EvacuationJob:
    shared_pools: frozenset[str]  # in these, the destination sees the guest's files already
    definition: Definition
    interruption: str | None
    displacement: Displacement | None = None
    abandoned: tuple[Displacement, ...] = ()  # of earlier evacuations, or of a disk move


def planned_actions(evacuation: StoredOperation, instance: InstanceView) -> DiskActions:
    """An unfinished create has none. Without data disks, the method says all, and the operation lists no disks."""
    params = EvacuationParams.of(evacuation.params)
    if params.disks is not None:
        return params.disks
    action = _ROOT_ACTIONS.get(params.method)
    return dict.fromkeys(instance.disks, action) if action else {}


def _reservation(operation: HeldOperation, instance: InstanceView | None) -> Reservation | None:
    """Return the reservation that the operation holds. Only the pools with reachable disks count as shared."""
    reservation = migration.reservation(operation.db, operation.instance_uuid)
    if instance is None or reservation is None or reservation.holder != operation.leased.uuid:
        return None
    actions = planned_actions(operation.leased, instance)
    if not actions:
        return reservation
    shared_pools = disk_actions.shared_pools(actions)
    if reservation.has_only_home_in_default:  # the source needs a shared home again if the evacuation fails
        shared_pools |= reservation.shared_pools & {DEFAULT_POOL}
    return replace(reservation, shared_pools=shared_pools)


def snapshot_of(leased: LeasedOperation, instance: InstanceView) -> str | None:
    """Return the uuid of the snapshot that an evacuation makes the new disk from."""
    params = EvacuationParams.of(leased.params)
    return instance.request.get("snapshot") if params.method == EvacuationMethod.CREATE else params.snapshot


@operation_call("evacuate.begin", OperationKind.EVACUATE)
def begin(operation: HeldOperation) -> EvacuationJob | WorkResult:
    leased = operation.leased
    instance = operation.instance()
    reservation = _reservation(operation, instance)
    if reservation is None or instance is None or instance.state is not InstanceState.LOST:
        return operation.end(OperationState.FAILED, "its move has ended; evacuate the node again")
    interruption = operation.interruption()
    objection = None if interruption else second_copies.objection_to_boot(operation.db, instance, starts=False)
    if objection is not None:
        if objection.is_final:  # what its earlier attempts have left may be the guest's disks
            aborted = abort_move(reservation, objection.reason, Leftovers.UNTOUCHED)
            return operation.end(OperationState.FAILED, objection.reason, aborted, is_replay=True)
        return second_copies.wait(operation, objection.reason)
    may_boot = not interruption and is_started_again(instance, instance.lost_from)
    held_off = takeovers.why_held_off(operation.db, instance) if may_boot else None
    if held_off:  # an abort would leave behind a domain that an earlier attempt has started
        return operation.wait(held_off, ORIGINAL_SECONDS)
    may_wait = leased.step != CREATING_STEP and not interruption
    if may_wait and clean.is_in_the_way(operation.db, reservation):
        return operation.wait("waits for the removal of an older copy", CLEAN_UP_SECONDS)
    actions = planned_actions(leased, instance)
    displacement = displaced_disks.of_evacuation(leased.uuid, actions)
    recorded = list(map(displaced_disks.recorded_in, displaced_disks.open_clean_ups(operation.db, instance.uuid)))
    if displacement and displacement not in recorded and not interruption:
        is_still_lost = InstanceChange(uuid=instance.uuid, states={InstanceState.LOST}, on_node=reservation.source)
        clean_up = displaced_disks.new_clean_up(reservation, displacement)
        if not submit(operation.ctx, Plan(changes=(is_still_lost,), operation=clean_up)):
            raise OperationLeaseLost
    abandoned = [
        displaced_disks.to_undo(operation.db, instance.uuid, earlier) for earlier in recorded if earlier != displacement
    ]
    stale_source = displaced_disks.of_reverted_move(instance.disk_move, actions)
    if stale_source:
        abandoned.append(stale_source)
    return EvacuationJob(
        definition=_definition(operation, instance, actions),
        shared_pools=reservation.shared_pools,
        interruption=interruption.reason if interruption else None,
        displacement=displacement,
        abandoned=tuple(abandoned),
    )


def is_started_again(instance: InstanceView, lost_from: str | None) -> bool:
    if lost_from == InstanceState.CREATING:
        return not instance.request.get("stopped")
    return lost_from in {InstanceState.RUNNING, STALE_MEMORY}


def _definition(operation: HeldOperation, instance: InstanceView, actions: DiskActions) -> Definition:
    size = instance.sizes.of_new_domain  # this is the next start that a pending resize waits for
    overrides = {
        **size._asdict(),
        "starts": is_started_again(instance, instance.lost_from),
        "data_disks": disk_actions.data_disks_of(actions) or instance.data_disks,
        "unconfirmed_disks": (*instance.unconfirmed_disks, *disk_actions.names(actions, DiskAction.ADDED)),
        # A failed create leaves their folders, which the source needs if it returns.
        "reused_disks": disk_actions.names(actions, DiskAction.KEPT, DiskAction.SET_ASIDE),
        "reuses_disk": EvacuationParams.of(operation.leased.params).method == EvacuationMethod.RESTART,
    }
    if overrides["starts"] and "interfaces" in instance.request:
        instance = boot_settings.renew(operation, instance)
        overrides["portable_seed"] = True  # the guest adopts this version, as at any other start
    snapshot_uuid = snapshot_of(operation.leased, instance)
    if ROOT not in disk_actions.names(actions, DiskAction.KEPT):
        return definition_from(operation, _as_restored(operation, instance, actions), snapshot_uuid, **overrides)
    with_own_root = definition_of(operation, instance, **overrides)
    if snapshot_uuid is None or with_own_root.spec is None:
        return with_own_root
    # The snapshot gives only the files of data disks. The firmware and the TPM stay those of the kept root disk.
    with_data_disks = definition_from(operation, instance, snapshot_uuid, **overrides)
    return with_data_disks if with_data_disks.spec is None else replace(with_data_disks, spec=with_own_root.spec)


def _as_restored(operation: HeldOperation, instance: InstanceView, actions: DiskActions) -> InstanceView:
    snapshot_uuid = EvacuationParams.of(operation.leased.params).snapshot
    return restored_virtual_hardware.after_evacuation(operation.db, instance, actions, snapshot_uuid)


@operation_call("evacuate.mark_receiving", OperationKind.EVACUATE)
def mark_receiving(operation: HeldOperation, seconds: LeaseSeconds) -> None:
    """Record that the destination may have files from now on, so that whoever ends the move has them removed."""
    if not operations.heartbeat(operation.db, operation.leased, seconds, step=RECEIVING_STEP):
        raise OperationLeaseLost


@operation_call("evacuate.done", OperationKind.EVACUATE)
def done(operation: HeldOperation, guest: GuestInfo | None, kept_paths: Details | None = None) -> WorkResult:
    """`kept_paths` has the files that were set aside, by the name of the disk."""
    leased = operation.leased
    instance = operation.instance()
    reservation = _reservation(operation, instance)
    if reservation is None or instance is None:
        raise OperationLeaseLost
    actions = planned_actions(leased, instance)
    facts = facts_of(guest)
    rotation = None
    descent = None
    params = EvacuationParams.of(leased.params)
    if params.method in {EvacuationMethod.REBUILD, EvacuationMethod.RESTORE}:
        rotation = LeavingRotation(instance.uuid)
    if ROOT in disk_actions.names(actions, DiskAction.REBUILT, DiskAction.RESTORED, DiskAction.SET_ASIDE):
        facts = facts_with_disk(facts or instance.guest, own_disk=params.snapshot is not None)
        descent = history.after_replacement(operation.db, instance.uuid, params.snapshot)
    elif params.snapshot is not None:
        descent = history.after_partial_restore(
            operation.db, instance, leased.uuid, params.snapshot, restores_root=False
        )
    arrived = InstanceChange(
        uuid=instance.uuid,
        states={InstanceState.LOST},
        to_state=InstanceState.RUNNING if is_started_again(instance, instance.lost_from) else InstanceState.STOPPED,
        node_id=reservation.destination,
        keeps_pin=params.keeps_pin,
        guest=facts,
        descent=descent,
        unconfirmed_disks=() if instance.unconfirmed_disks else None,
    )
    changes: list[InstanceChange | OperationUpdate] = [
        with_missing_tpm(arrived, guest),
        *clean.end_doubts(operation.db, instance.uuid),
    ]
    data_disks = disk_actions.data_disks_of(actions)
    if actions and data_disks != instance.data_disks:
        # The size is written again, because `SettleMove` takes any growth in the root disk's pool for its own.
        changes.append(InstanceChange(uuid=instance.uuid, size=Amounts(*instance.size), data_disks=data_disks))
    ids = _ids_afterwards(operation, instance, actions)
    if ids != instance.disk_ids:
        changes.append(InstanceChange(uuid=instance.uuid, disk_ids=ids))
    if patch := restored_virtual_hardware.request_patch(instance, _as_restored(operation, instance, actions)):
        changes.append(InstanceChange(uuid=instance.uuid, request_patch=patch))
    put_backs = displaced_disks.open_clean_ups(operation.db, instance.uuid)
    changes += [
        Ending(put_back.uuid, "the evacuation has finished", overtakes=True, optional=True) for put_back in put_backs
    ]
    # While this clean-up is open, the domain comparison of the old node ignores the instance.
    clean_up = clean.keeping_disk(operation.ctx.new_uuid(), reservation, reservation.source)
    payload = params.as_payload()
    events = [operation.event("instance evacuated", "warning", previous_node=instance.node, **payload)]
    events += operation.machine_events(instance, guest)
    if kept_paths:
        events += clean.kept_events(operation, clean.DISK_KEPT, path=", ".join(map(str, kept_paths.values())))
    plan = Plan(
        charge=SettleMove(instance.uuid),
        changes=tuple(changes),
        operation=clean_up,
        disk_snapshot=rotation,
        events=tuple(events),
    )
    result = operation.settle(plan)
    if instance.rescue is not None:  # a shared pool still has its disk
        end_rescue.request(operation.ctx, instance.uuid, "the instance was evacuated", by=operation.by)
    return result


def _ids_afterwards(operation: HeldOperation, instance: InstanceView, actions: DiskActions) -> DiskIds:
    ids = instance.ids_with_new(disk_actions.names(actions, DiskAction.BLANK))
    installed = disk_actions.names(actions, *disk_actions.FROM_SNAPSHOT)
    snapshot_uuid = EvacuationParams.of(operation.leased.params).snapshot
    snapshot = disk_snapshots.get(operation.db, snapshot_uuid) if installed and snapshot_uuid else None
    return disk_identity.copied(ids, installed, snapshot.disk_ids) if snapshot else ids


@operation_call("evacuate.abort", OperationKind.EVACUATE)
def abort(operation: HeldOperation, error: Text) -> WorkResult:
    reservation = _reservation(operation, operation.instance())
    stored = operations.get(operation.db, operation.leased.uuid)  # `leased` may have the step from before this attempt
    if reservation is None or stored is None:
        raise OperationLeaseLost
    state, why = operation.ending(error)
    if why == OVERDUE and (wait := disk_waits.current_wait(operation)):
        why = f"{why}; it still {wait}"
    operation.commit(abort_move(reservation, why, leftovers_of(stored)), state, error=why)
    return WorkResult(state)
