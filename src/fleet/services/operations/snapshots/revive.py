"""The ledger's side of a revival: a node makes a guest anew whose domain is gone. `revival/revival.py` has the request.

The instance stays in `error`, with a charge, until its domain exists. A revival replaces and removes no disk, so
nothing is undone. If it ends early, the comparison of domains releases the charge, or finds the guest.

| step                | the node may have                       | the next attempt                                   |
|---------------------|-----------------------------------------|----------------------------------------------------|
| none                | only the disks that have survived       | fails if it finds a disk that was to be restored   |
| `replace`           | also all restored disks                 | downloads them only if they are missing            |
| `hypervisor_create` | also the new disks, and the domain      | takes that domain for its own                      |
"""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.nodes import blocks
from fleet.ledger.plan import Plan, SettleCharge
from fleet.ledger.records import operations
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import LeavingRotation
from fleet.model.disks import ROOT, pools_with_files
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import OperationLeaseLost
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import CREATING_STEP, REPLACING_STEP, WorkResult
from fleet.model.operations.operation_params import RevivalParams
from fleet.services.disk_snapshots import history
from fleet.services.operations.boot import boot_settings, second_copies
from fleet.services.operations.engine.definition import Definition, definition_from, definition_of
from fleet.services.operations.engine.guest_facts import facts_of, facts_with_disk, with_missing_tpm
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    LeaseSeconds,
    Text,
    operation_call,
)
from fleet.services.operations.snapshots import restored_virtual_hardware

BLOCK_SECONDS: Final = 5.0


@dataclass(frozen=True, slots=True)
class RevivalJob:
    definition: Definition
    interruption: str | None


@operation_call("revive.begin", OperationKind.REVIVE)
def begin(operation: HeldOperation) -> RevivalJob | WorkResult:
    leased = operation.leased
    instance = operation.instance()
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if instance.state is not InstanceState.ERROR or leased.charged_node_id != leased.node_id:
        return operation.end(OperationState.FAILED, "its guest was found, or its node was given up")
    params = RevivalParams.of(leased.params)
    interruption = operation.interruption()
    if interruption is not None:
        return RevivalJob(Definition(None, interruption.reason), interruption.reason)
    if leased.attempts > leased.attempts_max:
        problem = f"{leased.attempts_max} attempts ended without an answer"
        return RevivalJob(Definition(None, problem), problem)
    objection = second_copies.objection_to_boot(operation.db, instance, starts=params.starts)
    if objection is not None:
        if objection.is_final:
            return operation.end(OperationState.FAILED, objection.reason)
        return second_copies.wait(operation, objection.reason)
    block = blocks.get(operation.db, params.removed_node) if params.removed_node else None
    if block is not None and block.is_pending and set(block.pools).intersection(pools_with_files(instance.disks)):
        return operation.wait(f"waits until node {block.name} is on Ceph's blocklist", BLOCK_SECONDS)
    return RevivalJob(_definition(operation, instance, params), None)


def _definition(operation: HeldOperation, instance: InstanceView, params: RevivalParams) -> Definition:
    restored = params.only_disks or ()
    new = params.new_disks or ()
    if params.starts:
        instance = boot_settings.renew(operation, instance)
    overrides = {
        **instance.sizes.of_new_domain._asdict(),
        "starts": params.starts,
        # The driver never puts an empty volume in the place of these disks, and keeps them after a failure.
        "reused_disks": tuple(disk.name for disk in instance.disks if disk.name not in new),
    }
    if params.starts and "interfaces" in instance.request:
        overrides["portable_seed"] = True  # the guest adopts this version, as at any other start
    definition = definition_from(operation, _as_restored(operation, instance), params.snapshot, **overrides)
    if ROOT in restored or definition.spec is None:
        return definition
    if ROOT in new:
        return replace(definition, spec=definition_from(operation, instance, None, **overrides).spec)
    return replace(definition, spec=definition_of(operation, instance, **overrides).spec)


def _as_restored(operation: HeldOperation, instance: InstanceView) -> InstanceView:
    params = RevivalParams.of(operation.leased.params)
    if params.snapshot is None or ROOT not in (params.only_disks or ()):
        return instance
    snapshot = disk_snapshots.get(operation.db, params.snapshot)
    return instance if snapshot is None else restored_virtual_hardware.after_restore(operation.db, instance, snapshot)


def _virtual_hardware_changes(operation: HeldOperation, instance: InstanceView) -> tuple[InstanceChange, ...]:
    patch = restored_virtual_hardware.request_patch(instance, _as_restored(operation, instance))
    return (InstanceChange(uuid=instance.uuid, request_patch=patch),) if patch else ()


@operation_call("revive.installing", OperationKind.REVIVE)
def installing(operation: HeldOperation, seconds: LeaseSeconds) -> None:
    if not operations.heartbeat(operation.db, operation.leased, seconds, step=REPLACING_STEP):
        raise OperationLeaseLost


@operation_call("revive.done", OperationKind.REVIVE)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    instance = operation.charged_instance()
    params = RevivalParams.of(operation.leased.params)
    known = replace(instance, guest=facts_of(guest) or instance.guest)
    plan = _with_new_disks(operation, known)
    # A delete that was requested meanwhile keeps its state.
    back = operation.change(
        states={InstanceState.ERROR},
        to_state=InstanceState.RUNNING if params.starts else InstanceState.STOPPED,
        guest=known.guest,
        unconfirmed_disks=(),
        revises=True,
    )
    back = with_missing_tpm(back, guest)
    snapshot = disk_snapshots.get(operation.db, params.snapshot) if params.snapshot else None
    event = operation.event("instance revived", "warning", snapshot=params.snapshot, name=snapshot and snapshot.name)
    changes = (back, *plan.changes, *_virtual_hardware_changes(operation, instance))
    return operation.settle(replace(plan, charge=SettleCharge(instance.uuid), changes=changes, events=(event,)))


@operation_call("revive.failed", OperationKind.REVIVE)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    instance = operation.charged_instance()
    stored = operations.get(operation.db, operation.leased.uuid)  # `leased` may have the step from before this attempt
    has_disks = stored is not None and stored.step == CREATING_STEP
    plan = _with_new_disks(operation, instance) if has_disks else Plan()
    restored = _virtual_hardware_changes(operation, instance) if has_disks else ()
    state, why = operation.ending(error)
    noted = operation.change(states={InstanceState.ERROR}, error=f"its guest could not be brought back: {why}")
    return operation.end(state, why, replace(plan, changes=(*plan.changes, *restored, noted)))


def _with_new_disks(operation: HeldOperation, instance: InstanceView) -> Plan:
    """Record where the disks come from. The next revival takes them for disks that have survived."""
    params = RevivalParams.of(operation.leased.params)
    restored = params.only_disks or ()
    new = params.new_disks or ()
    if not restored and not new:
        return Plan()
    ids = instance.ids_with_new(name for name in new if name != ROOT)
    change = InstanceChange(uuid=instance.uuid, disk_ids=ids if ids != instance.disk_ids else None)
    if ROOT in restored or ROOT in new:
        origin = params.snapshot if ROOT in restored else None
        change = replace(
            change,
            guest=facts_with_disk(instance.guest, own_disk=origin is not None),
            descent=history.after_replacement(operation.db, instance.uuid, origin),
        )
    return Plan(changes=(change,), disk_snapshot=LeavingRotation(instance.uuid))
