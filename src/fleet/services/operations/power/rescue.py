"""Booting a stopped guest from a temporary disk: the request, and the reports of its node.

| step          | ledger                                | node                                                    |
|---------------|---------------------------------------|---------------------------------------------------------|
| request       | has the rescue, and charges its disk  |                                                         |
| on the node   |                                       | disk, boot, wait for the system, plug in the own disks  |
| `rescue.done` | running                               |                                                         |

After an error or a cancel, the worker removes the disk. `end_rescue.py` has all other ways in which a rescue ends.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import rescues
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import images
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.task_state import maintenance_guests
from fleet.model.access.actor import Actor
from fleet.model.base.arch import effective_arch
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import Conflict
from fleet.model.guest_devices import GuestFirmware
from fleet.model.image import Firmware, Image, ImageFormat
from fleet.model.input_errors import invalid
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.nodes.features import Feature
from fleet.model.operations.operation import Interruption, WorkResult
from fleet.model.operations.operation_params import RescueParams
from fleet.model.power.rescue import FREE_GB, Rescue
from fleet.model.tasks.maintenance import NODE_IN_MAINTENANCE
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.base.features import has_feature
from fleet.services.images import registry
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.boot import boot_settings
from fleet.services.operations.boot.hardware import BootSpec, boot_spec_of
from fleet.services.operations.engine.definition import Definition, definition_of
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    Text,
    end_as_read,
    operation_call,
)
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, AcceptedRequest
from fleet.services.operations.obstacles import Situation
from fleet.services.operations.power import end_rescue
from fleet.services.scheduling.disk_admission import admit_plan
from fleet.services.scheduling.place import Refusal

NO_KEY: Final = "the instance has no SSH key and none was given, so only the serial console leads into the rescue"


# The request


def rescue_instance(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    image_name: str,
    ssh_keys: Sequence[str] = (),
    *,
    names_nodes: bool = False,
    by: Actor,
) -> AcceptedRequest | Refusal:
    """Without `ssh_keys`, the instance's own apply. `names_nodes`: a refusal may name the nodes that have room."""
    db = ctx.database
    image = registry.get(ctx, image_name)
    if image.format is ImageFormat.ISO:
        remedy = "put it in with `fleet instance cdrom insert`, and run `fleet instance start --boot cdrom`"
        raise invalid("image", f"{image.name} is an ISO, not a disk; {remedy}")
    rescue = Rescue(operation_id=ctx.new_uuid(), image=image.name, disk_gb=image.min_disk_gb + FREE_GB)
    params = RescueParams(image_id=image.id, ssh_keys=list(ssh_keys))
    for _ in range(TRIES_MAX):
        situation = read_situation(db, uuid, namespace)
        instance = situation.instance
        for earlier in situation.queue:
            is_same = earlier.kind is OperationKind.RESCUE and RescueParams.of(earlier.params) == params
            if is_same and earlier.cancel_requested_at is None:
                return AcceptedRequest(uuid, instance.shown_state, earlier.uuid)
        require_accepted(OperationKind.RESCUE, situation)
        _require_bootable(situation, image)
        assert instance.node_id is not None
        operation = NewOperation(
            uuid=rescue.operation_id,
            kind=OperationKind.RESCUE,
            instance_uuid=uuid,
            namespace=instance.namespace,
            node_id=instance.node_id,
            known=(),
            params=params.stored(),
            by=by,
        )
        payload = {"operation": operation.uuid, "image": image.name, "disk_gb": rescue.disk_gb}
        plan = replace(
            rescues.beginning(db, instance, rescue),
            operation=operation,
            events=(Event("instance", uuid, "instance rescue requested", payload, by=by),),
            fault="api_before_disk_commit",
        )
        chosen = admit_plan(ctx, instance, rescue.charged(instance.disks), plan, names_nodes=names_nodes)
        if isinstance(chosen, Refusal):
            return chosen
        if not isinstance(chosen, Outdated):
            ctx.fault("api_after_disk_commit_before_wake")
            ctx.wake(WakeUp(operation.uuid, operation.node_id))
            maintenance_guests.forget(db, uuid)  # as after its owner's stop, no maintenance starts it any more
            has_key = ssh_keys or instance.request.get("ssh_keys")
            warnings = chosen.warnings if has_key else (NO_KEY, *chosen.warnings)
            return AcceptedRequest(uuid, instance.shown_state, operation.uuid, warnings)
    raise Conflict(CONTENDED)


def _require_bootable(situation: Situation, image: Image) -> None:
    node = situation.node
    if node is None:
        return  # the admission refuses it
    arch = effective_arch(node.arch)
    if effective_arch(image.arch) != arch:
        raise invalid("image", f"image {image.name} is for {image.arch}, and the instance runs on {arch}")
    if image.firmware is Firmware.UEFI and not has_feature(situation.db, node.name, Feature.UEFI):
        raise invalid("image", f"image {image.name} needs UEFI, which the instance's node lacks")
    instance = situation.instance
    # A guest's own image may boot both ways, although it is registered for BIOS.
    may_be_signed = image.format is not ImageFormat.KERNEL and (
        image.firmware is Firmware.UEFI or image.id == instance.image_id
    )
    if instance.virtual_hardware.firmware is GuestFirmware.SECURE and not may_be_signed:
        problem = f"image {image.name} is no disk for UEFI, and the rescue of this instance has Secure Boot too"
        raise invalid("image", f"{problem}; choose a signed image, or update the instance with --firmware uefi")


# The reports of the node


@dataclass(frozen=True, slots=True)
class RescueJob:
    definition: Definition  # for `Hypervisor.rescue`
    boot_spec: BootSpec | None


@operation_call("rescue.begin", OperationKind.RESCUE)
def begin(operation: HeldOperation) -> RescueJob | WorkResult:
    leased = operation.leased
    instance = operation.instance()
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if instance.rescue is None or instance.node_id != leased.node_id:
        return operation.end(OperationState.CANCELLED, "its instance no longer has a rescue on this node")
    obstacle = _obstacle(operation, instance)
    if obstacle is not None:
        return give_up(operation, obstacle, is_removed=leased.number == 1)
    if operation.is_blocked():
        return operation.wait_while(operation.is_blocked)
    params = RescueParams.of(leased.params)
    image = images.by_id(operation.db, params.image_id)
    if image is None:
        return RescueJob(Definition(None, f"image {instance.rescue.image} was removed meanwhile"), None)
    rescue = instance.rescue
    instance = boot_settings.renew(operation, instance)
    definition = definition_of(
        operation,
        replace(instance, image_id=None),
        boot=image,
        own_disk=False,
        disk_gb=rescue.disk_gb,
        ssh_keys=tuple(params.ssh_keys or instance.request.get("ssh_keys", ())),
        user_data="",
        host_name=f"rescue-{instance.name}",
    )
    return RescueJob(definition, boot_spec_of(operation, instance))


def _obstacle(operation: HeldOperation, instance: InstanceView) -> Interruption | None:
    leased = operation.leased
    if leased.attempts > leased.attempts_max:
        return Interruption(OperationState.FAILED, f"{leased.attempts_max} attempts ended without an answer")
    if maintenance_guests.must_stay_off(operation.db, instance.uuid, instance.node):  # its request came just before
        return Interruption(OperationState.CANCELLED, NODE_IN_MAINTENANCE)
    return operation.interruption()


@operation_call("rescue.done", OperationKind.RESCUE)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    change = operation.change(states=POWERED, to_state=InstanceState.RUNNING, guest=facts_of(guest))
    return operation.settle(Plan(changes=(change,), events=(operation.event("rescue system started"),)))


@operation_call("rescue.failed", OperationKind.RESCUE)
def failed(operation: HeldOperation, error: Text, *, is_removed: bool) -> WorkResult:
    return give_up(operation, operation.ending(error), is_removed=is_removed)


def give_up(operation: HeldOperation, ending: Interruption, *, is_removed: bool) -> WorkResult:
    """`is_removed`: the node has neither the rescue system nor its disk."""

    def end(instance: InstanceView) -> WorkResult:
        return operation.end(
            *ending, end_rescue.with_end(operation.ctx, instance, Plan(), is_removed=is_removed, by=operation.by)
        )

    return end_as_read(operation, end)
