"""Inserting or ejecting a CD-ROM: the request, and the reports of the node.

| step             | what happens                                                   | after a cancel         |
|------------------|----------------------------------------------------------------|------------------------|
| request          | the new ISO can no longer be removed                           | nothing has changed    |
| on the node      | a sleeping guest wakes; the ISO is downloaded                  | the drive is unchanged |
| `cdrom.changing` |                                                                | it goes on             |
| on the node      | the drive of the running guest, and the stored definition      | it goes on             |
| `cdrom.done`     | the ledger has the new CD-ROM, and drives; the old ISO is free |                        |

- The worker dies: the next attempt repeats the node's steps.
- It fails, or a fence ends it: the ledger keeps the old CD-ROM, and each boot gives the guest the CD-ROMs of the
  ledger.
- A forced stop or a hard reboot acts as a cancel.
"""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.plan import Plan
from fleet.ledger.records import cdroms, images, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.access.actor import Actor
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.errors import Conflict, OperationLeaseLost
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.image import Image
from fleet.model.lifecycle import POWERED, OperationKind, OperationState
from fleet.model.operations.operation import CHANGING_STEP, NEXT_START, Interruption, OperationView, WorkResult
from fleet.model.operations.operation_params import CdromParams
from fleet.model.tasks.maintenance import NODE_IN_MAINTENANCE
from fleet.model.virtual_hardware import with_cdrom
from fleet.services.base.context import Context
from fleet.services.images import cdroms as iso_images
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.boot.hardware import BootSpec, boot_spec_of
from fleet.services.operations.disks.data_disks import interruption_of
from fleet.services.operations.engine import disk_waits
from fleet.services.operations.engine.definition import definition_of
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    LeaseSeconds,
    Text,
    end_as_read,
    operation_call,
)
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, AcceptedRequest, submit
from fleet.services.operations.obstacles import Situation, When

KIND: Final = OperationKind.CHANGE_DISC
NO_DRIVES: Final = "the guest has no drives yet; it gets them, with this CD-ROM, at its next start or reboot"


# The request


def change_cdrom(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    drive: int,
    image_name: str | None,
    *,
    expected: Values | None = None,
    by: Actor,
) -> AcceptedRequest:
    """Without an image, eject. The CD-ROM that a drive has already is inserted again: the guest may have ejected it."""
    for _ in range(TRIES_MAX):
        situation = read_situation(ctx.database, uuid, namespace)
        instance = situation.instance
        require_accepted(KIND, situation, When.SOON)
        image = None if image_name is None else iso_images.find(ctx.database, image_name, "image")
        params = CdromParams(drive=drive, image_id=image.id if image else None)
        settled = _settled(situation, params)
        if settled is not None:
            return settled
        if expected:
            require_unchanged(expected, {"image": _coming_cdrom(situation, drive)}, {"image": image_name})
        require_accepted(KIND, situation)
        assert instance.node_id is not None
        operation = NewOperation(
            uuid=ctx.new_uuid(),
            kind=KIND,
            instance_uuid=uuid,
            namespace=instance.namespace,
            node_id=instance.node_id,
            known=[earlier.uuid for earlier in situation.queue],
            params=params.stored(),
            by=by,
        )
        payload = {"operation": operation.uuid, "drive": drive, "image": image_name}
        as_of_us = instance.updated_at_us if expected else None
        plan = Plan(
            changes=(InstanceChange(uuid=uuid, states={instance.state}, on_node=instance.node_id, as_of_us=as_of_us),),
            operation=operation,
            events=(Event("instance", uuid, "disc change requested", payload, by=by),),
        )
        if image is not None:
            hold = cdroms.Hold(instance_uuid=uuid, drive=drive, image_id=image.id, operation_uuid=operation.uuid)
            plan = replace(plan, cdroms=(hold,))
        if submit(ctx, plan, "api_after_cdrom_commit_before_wake"):
            must_wait = image is not None and not instance.is_off and not instance.virtual_hardware.drives
            return AcceptedRequest(uuid, instance.shown_state, operation.uuid, (NO_DRIVES,) if must_wait else ())
    raise Conflict(CONTENDED)


def _last_change(situation: Situation, drive: int) -> OperationView | None:
    changes = [earlier for earlier in situation.queue if earlier.kind is KIND]
    return next((earlier for earlier in reversed(changes) if CdromParams.of(earlier.params).drive == drive), None)


def _coming_cdrom(situation: Situation, drive: int) -> str | None:
    """Return the name of the CD-ROM that the drive has once its open changes have ended."""
    last = _last_change(situation, drive)
    if last is None:
        return dict(enumerate(situation.instance.cdroms, 1)).get(drive) or None
    image_id = CdromParams.of(last.params).image_id
    image = None if image_id is None else images.by_id(situation.db, image_id)
    return image.name if image else None


def _settled(situation: Situation, wanted: CdromParams) -> AcceptedRequest | None:
    """Return the answer to a request that needs no new operation."""
    instance = situation.instance
    last = _last_change(situation, wanted.drive)
    if last is not None:
        is_same = CdromParams.of(last.params) == wanted and last.cancel_requested_at is None
        return AcceptedRequest(instance.uuid, instance.shown_state, last.uuid) if is_same else None
    # A running guest may have a CD-ROM that the ledger lacks, after an insert that ended without a report.
    is_empty = with_cdrom(instance.cdroms, wanted.drive, "") == list(instance.cdroms)
    has_no_cdrom = is_empty and (instance.is_off or instance.sleeping or not instance.virtual_hardware.drives)
    if wanted.image_id is None and has_no_cdrom:
        return AcceptedRequest(instance.uuid, instance.shown_state, None)
    return None


# The reports of the node


@dataclass(frozen=True, slots=True)
class CdromJob:
    spec: DomainSpec  # as it is afterwards
    sleeping: bool
    boot_spec: BootSpec | None  # of a sleeping guest


@operation_call("cdrom.begin", KIND)
def begin(operation: HeldOperation) -> CdromJob | WorkResult:
    is_blocked = operation.is_blocked()
    instance = operation.instance()  # read second, to see the result of an operation that has just ended
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    ending = _obstacle(operation, instance)
    if ending is not None:
        return operation.end(*ending)
    if is_blocked:
        return operation.wait_while(operation.is_blocked)
    request = instance.request.copy()
    request["virtual_hardware"] = {**request.get("virtual_hardware", {}), "drives": True}
    with_drives = replace(instance, request=request, image_id=None)
    spec = definition_of(operation, with_drives, user_data="", ssh_keys=()).require()
    return CdromJob(
        spec=spec.with_cdrom(CdromParams.of(operation.leased.params).drive, _new_cdrom(operation)),
        sleeping=instance.sleeping,
        boot_spec=boot_spec_of(operation, instance) if instance.sleeping else None,
    )


def _obstacle(operation: HeldOperation, instance: InstanceView) -> Interruption | None:
    leased = operation.leased
    # A storage can stay offline for days, and a forced stop must not wait behind that.
    may_end = leased.step != CHANGING_STEP or bool(disk_waits.current_wait(operation))
    if may_end and (interruption := interruption_of(operation)):
        return interruption
    if leased.attempts > leased.attempts_max:
        return Interruption(OperationState.FAILED, f"{leased.attempts_max} attempts ended without an answer")
    if instance.state not in POWERED or instance.node_id != leased.node_id:
        return Interruption(OperationState.FAILED, "its instance no longer has a guest on this node")
    if instance.sleeping and maintenance_guests.must_stay_off(operation.db, instance.uuid, instance.node):
        return Interruption(OperationState.CANCELLED, NODE_IN_MAINTENANCE)
    return None


def _new_cdrom(operation: HeldOperation) -> Image | None:
    image_id = CdromParams.of(operation.leased.params).image_id
    return None if image_id is None else images.by_id(operation.db, image_id)


@operation_call("cdrom.changing", KIND)
def changing(operation: HeldOperation, seconds: LeaseSeconds) -> WorkResult | None:
    """Record that the drive may change from now on. None: the worker goes ahead."""
    operation.require_charge()
    if operation.leased.step != CHANGING_STEP and (interruption := interruption_of(operation)):
        return operation.end(*interruption)
    if not operations.heartbeat(operation.db, operation.leased, seconds, step=CHANGING_STEP):
        raise OperationLeaseLost
    return None


@operation_call("cdrom.done", KIND)
def done(operation: HeldOperation, *, needs_restart: bool = False) -> WorkResult:
    drive = CdromParams.of(operation.leased.params).drive
    cdrom = _new_cdrom(operation)
    loaded = cdroms.Loaded(instance_uuid=operation.instance_uuid, drive=drive, image_id=cdrom.id if cdrom else None)
    if cdrom is None:
        event = operation.event("disc ejected", drive=drive)
    elif needs_restart:
        event = operation.event("disc inserted for the next start", drive=drive, image=cdrom.name)
    else:
        event = operation.event("disc inserted", drive=drive, image=cdrom.name)

    def settle(instance: InstanceView) -> WorkResult:
        names = with_cdrom(instance.cdroms, drive, cdrom.name if cdrom else "")
        change = InstanceChange(uuid=instance.uuid, revision=instance.revision, cdroms=names)
        plan = Plan(changes=(change,), cdroms=(loaded,), events=(event,))
        return operation.settle(plan, step=NEXT_START if needs_restart and cdrom else "")

    return end_as_read(operation, settle)


@operation_call("cdrom.failed", KIND)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    return operation.end(*(interruption_of(operation) or Interruption(OperationState.FAILED, error)))
