"""The ledger's side of an evacuation, for its destination."""

from dataclasses import dataclass, replace
from typing import Final

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.plan import Plan, SettleMove
from fleet.ledger.records import migration
from fleet.ledger.records.disk_snapshots import LeavingRotation
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Reservation
from fleet.model.disks import DEFAULT_POOL
from fleet.model.errors import FencedOff
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operation import CREATING_STEP, STALE_MEMORY, EvacuationMethod, LeasedOperation, WorkResult
from fleet.services.disk_snapshots import history
from fleet.services.operations import clean, disk_waits
from fleet.services.operations.held_operation import (
    OVERDUE,
    Definition,
    HeldOperation,
    Text,
    facts_of,
    facts_with_disk,
    operation_call,
)
from fleet.services.operations.move_job import MoveJob
from fleet.services.operations.undo import Leftovers, abort_move

CLEAN_UP_SECONDS: Final = 2.0
STARTED_AGAIN: Final = frozenset({InstanceState.RUNNING, InstanceState.CREATING, STALE_MEMORY})


@dataclass(frozen=True, slots=True, kw_only=True)
class EvacuationJob(MoveJob):
    definition: Definition
    interruption: str | None


def _reservation(operation: HeldOperation) -> Reservation | None:
    """Return the reservation that the operation holds. Its `shared` says whether the guest keeps its disk."""
    reservation = migration.reservation(operation.db, operation.instance_uuid)
    if reservation is None or reservation.holder != operation.leased.uuid:
        return None
    method = EvacuationMethod(operation.leased.params["method"])
    if method is EvacuationMethod.CREATE:
        return reservation
    return replace(
        reservation, shared_pools=reservation.source_pools if method is EvacuationMethod.RESTART else frozenset()
    )


def snapshot_of(leased: LeasedOperation, instance: InstanceView) -> str | None:
    """Return the uuid of the snapshot that an evacuation makes the new disk from."""
    source = instance.request if leased.params["method"] == EvacuationMethod.CREATE else leased.params
    return source.get("snapshot")


@operation_call("evacuate.begin", OperationKind.EVACUATE)
def begin(operation: HeldOperation) -> EvacuationJob | WorkResult:
    leased = operation.leased
    instance = operation.instance()
    reservation = _reservation(operation)
    if reservation is None or instance is None or instance.state is not InstanceState.LOST:
        return operation.end(OperationState.FAILED, "its move has ended; evacuate the node again")
    interruption = operation.interruption()
    may_wait = leased.step != CREATING_STEP and not interruption
    if may_wait and clean.is_in_the_way(operation.db, reservation):
        return operation.wait("waits for the removal of an older copy", CLEAN_UP_SECONDS)
    size = instance.sizes.of_new_domain  # this is the next start that a pending resize waits for
    overrides = {**size._asdict(), "starts": instance.lost_from in STARTED_AGAIN}
    if leased.params["method"] == EvacuationMethod.RESTART:
        definition = operation.definition(instance, reuses_disk=True, **overrides)
    else:
        definition = operation.definition_from(instance, snapshot_of(leased, instance), **overrides)
    return EvacuationJob(
        definition=definition,
        shared=DEFAULT_POOL in reservation.shared_pools,
        shared_pools=reservation.shared_pools,
        interruption=interruption.reason if interruption else None,
    )


@operation_call("evacuate.done", OperationKind.EVACUATE)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    leased = operation.leased
    instance = operation.instance()
    reservation = _reservation(operation)
    if reservation is None or instance is None:
        raise FencedOff
    facts = facts_of(guest)
    rotation = None
    descent = None
    if leased.params["method"] in {EvacuationMethod.REBUILD, EvacuationMethod.RESTORE}:
        facts = facts_with_disk(facts or instance.guest, own_disk="snapshot" in leased.params)
        rotation = LeavingRotation(instance.uuid)
        descent = history.after_replacement(operation.db, instance.uuid, leased.params.get("snapshot"))
    arrived = InstanceChange(
        uuid=instance.uuid,
        states={InstanceState.LOST},
        to_state=InstanceState.RUNNING if instance.lost_from in STARTED_AGAIN else InstanceState.STOPPED,
        node_id=reservation.destination,
        guest=facts,
        descent=descent,
    )
    # While this clean-up is open, the domain comparison of the old node ignores the instance.
    clean_up = clean.keeping_disk(operation.ctx.new_uuid(), reservation, reservation.source)
    event = operation.event("instance evacuated", "warning", previous_node=instance.node, **leased.params)
    plan = Plan(
        charge=SettleMove(instance.uuid),
        changes=(arrived, *clean.end_doubts(operation.db, instance.uuid)),
        operation=clean_up,
        disk_snapshot=rotation,
        events=(event,),
    )
    return operation.settle(plan)


@operation_call("evacuate.abort", OperationKind.EVACUATE)
def abort(operation: HeldOperation, error: Text, *, has_begun: bool) -> WorkResult:
    reservation = _reservation(operation)
    if reservation is None:
        raise FencedOff
    state, why = operation.ending(error)
    if why == OVERDUE and (wait := disk_waits.current_wait(operation)):
        why = f"{why}; it still {wait}"
    leftovers = Leftovers.DELETED if has_begun else Leftovers.UNTOUCHED
    operation.commit(abort_move(reservation, why, leftovers), state, error=why)
    return WorkResult(state)
