"""Changing an instance in place.

It is no operation: the ledger commits it at once, and `agent/changes/update.py` follows.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from fleet.ledger import updates
from fleet.ledger.backup import loading
from fleet.ledger.checks import address_list
from fleet.ledger.nodes import node_registry, surveys
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.snapshots import unsaved_guests
from fleet.ledger.updates import UpdateResult
from fleet.model.access.actor import Actor
from fleet.model.access.permissions import Permission
from fleet.model.errors import Conflict, ConstraintsBroken, Forbidden, NodeNotFound
from fleet.model.guest_devices import GuestFirmware
from fleet.model.instances.update import PLACEMENT_FIELDS, VIRTUAL_HARDWARE_FIELDS, InstanceUpdate
from fleet.model.lifecycle import InstanceState, OperationKind, Origin, RestartPolicy
from fleet.model.networks.inheritance import outside_warnings
from fleet.model.networks.interfaces import held_addresses
from fleet.model.nodes.node import WITHOUT_DRIVER
from fleet.model.rate_limits import LIMIT_FIELDS
from fleet.model.request import parse_stored_request
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT
from fleet.model.snapshots.snapshot_coverage import PolicyUse
from fleet.queue.jobs import WakeUp
from fleet.services.base import address_notices
from fleet.services.base.context import Context
from fleet.services.base.time_zones import require_known_clock
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.engine.submit import own_instance
from fleet.services.operations.obstacles import Situation, When, require_machine
from fleet.services.scheduling import misspellings, survival_proof
from fleet.services.scheduling.place import Refusal

TRIES_MAX: Final = 8
PAUSE_SECONDS: Final = 0.01  # the longest first pause; it doubles with each try
BREAKS_NAMED_MAX: Final = 5
# These decide where an evacuation can put the instance.
RESTART_FIELDS: Final = PLACEMENT_FIELDS | {
    "protected",
    "restart",
    "shutdown_seconds",
    "networks",
    *LIMIT_FIELDS,
    *VIRTUAL_HARDWARE_FIELDS,
}
SECOND_BOOT: Final = "cloud-init applies the first change of a guest's networks only at its second boot, so reboot it"
NEXT_START: Final = "the guest gets these settings at its next start or reboot"
NEXT_COLD_START: Final = "the devices of the guest change when it is next stopped and started"
SEALED_SECRETS: Final = "new UEFI variables can lock what its TPM has sealed, so keep its disk's recovery key ready"
OTHER_LOADER: Final = "its disk needs a loader for the new firmware; if it does not boot, go back with --firmware {}"
NO_PANIC_DEVICE: Final = "its guest has no panic device, so it is restarted only after a crash of its process"


@dataclass(frozen=True, slots=True)
class Updated:
    instance: InstanceView
    changed: Sequence[str]
    warnings: Sequence[str]


def update_instance(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    wanted: InstanceUpdate,
    *,
    permissions: Collection[Permission] = (),
    by: Actor,
) -> Updated | Refusal:
    """Raises ConstraintsBroken unless the update is forced. A refusal means that its nodes stayed locked.

    `permissions` are the caller's. Only those of options count here.
    """
    db = ctx.database
    instance = own_instance(db, uuid, namespace)
    _require_allowed(instance, wanted, permissions)
    may_waive = Permission.WAIVE_SAFEGUARDS in permissions
    if wanted.fixed_addresses:
        address_list.complete(db)
    if wanted.snapshot_every_seconds:
        require_accepted(OperationKind.SNAPSHOT, Situation(db, instance), When.EVER)
    pin = wanted.placement.node
    if pin and pin != instance.pin and node_registry.get(db, pin) is None:
        nearest = misspellings.of_refusal(
            ctx, NodeNotFound.code, [pin], "", sees_nodes=Permission.SEE_NODES in permissions
        )
        raise NodeNotFound(f"no node is called {pin}", node=pin, nearest=nearest)
    _require_suitable_guest(instance, wanted)
    if loading.read(db).was_loaded:  # the update must not hide a newer record before the reconciler has seen the load
        surveys.doubt(db, uuid)
    config = ctx.configuration()
    reset_id = ctx.new_uuid() if wanted.reset_variables else ""
    for attempt in range(TRIES_MAX):
        result = updates.update(
            db,
            uuid,
            instance.namespace,
            wanted,
            with_rules=config.enforces_rules,
            by=by,
            reset_id=reset_id,
            may_waive=may_waive,
        )
        if isinstance(result, UpdateResult):
            break
        ctx.sleep(ctx.uniform(0, PAUSE_SECONDS * 2**attempt))
    else:
        return Refusal("placement_busy", "others keep changing the nodes that the update must check", transient=True)

    warnings = _in_words(result)
    if result.breaks_constraints and not wanted.force:
        more = len(warnings) - BREAKS_NAMED_MAX
        named = [*warnings[:BREAKS_NAMED_MAX], *([f"and {more} more"] if more > 0 else [])]
        remedy = "an update moves no guest; go ahead with --force, and a later migration follows the new constraints"
        raise ConstraintsBroken(f"{'; '.join(named)}; {remedy}", broken=_as_documents(result))
    if not RESTART_FIELDS.isdisjoint(result.changed):
        warnings += survival_proof.warnings_of_update(ctx, result.before, result.after)
    if not wanted.model_fields_set.isdisjoint({"placement_rules", "affinity"}):
        warnings += _spelling_warnings(ctx, result.after, permissions)
    if wanted.restart is RestartPolicy.ON_FAILURE and instance.lacks_panic_device:
        warnings.append(NO_PANIC_DEVICE)
    if "networks" in result.changed or "fixed_addresses" in result.changed:
        warnings += _network_warnings(result)
        warnings += outside_warnings(wanted.fixed_addresses, ctx.configuration().networks)
    if not VIRTUAL_HARDWARE_FIELDS.isdisjoint(result.changed) and not instance.is_off:
        warnings.append(NEXT_COLD_START)
    warnings += _firmware_warnings(result, wanted)
    if not wanted.dry_run:  # also without a change: this may repeat a request whose process died after its commit
        ctx.fault("api_after_update_commit_before_wake")
        if result.is_exception or (may_waive and wanted.snapshot_policy is PolicyUse.OFF):
            unsaved_guests.waive(db, [uuid])
        wake_worker(ctx, result.after)
        if wanted.fixed_addresses or wanted.floating_addresses:
            address_notices.announce(ctx, result.after.request)
    return Updated(result.after, result.changed, warnings)


def _spelling_warnings(ctx: Context, instance: InstanceView, permissions: Collection[Permission]) -> list[str]:
    request = parse_stored_request(instance.request)
    warnings = list(misspellings.tag_warnings(ctx, instance.namespace, request, refresh=True))
    if Permission.SEE_NODES in permissions or ctx.configuration().show_nodes_to_tenants:
        warnings += misspellings.label_warnings(ctx, request, refresh=True)
    return warnings


def _require_allowed(instance: InstanceView, wanted: InstanceUpdate, permissions: Collection[Permission]) -> None:
    if not wanted.model_fields_set.isdisjoint(LIMIT_FIELDS):
        if Permission.EXCEED_LIMITS not in permissions:
            raise Forbidden("only the admin can change the rate limits of an instance")
        require_machine(instance)
    may_name = Permission.CHOOSE_ADDRESSES in permissions
    if wanted.is_for_admin and not may_name:
        raise Forbidden("only the admin can name addresses, or change a filter")
    smbios_uuid = instance.virtual_hardware.smbios_uuid
    if wanted.virtual_hardware.changes.get("smbios_uuid", smbios_uuid) != smbios_uuid and not may_name:
        raise Forbidden("only the admin can change an SMBIOS UUID")
    if wanted.names_interfaces:
        require_machine(instance)


def _require_suitable_guest(instance: InstanceView, wanted: InstanceUpdate) -> None:
    if wanted.restart is RestartPolicy.ON_FAILURE or wanted.shutdown_seconds != SHUTDOWN_SECONDS_DEFAULT:
        require_machine(instance)
    if any(
        getattr(instance.virtual_hardware, name) != value for name, value in wanted.virtual_hardware.changes.items()
    ):
        _require_own_domain(instance)
        require_known_clock(wanted.virtual_hardware.clock)
    if wanted.reset_variables:
        _require_own_domain(instance)


def _require_own_domain(instance: InstanceView) -> None:
    require_machine(instance)
    if instance.origin is Origin.ADOPTED:
        raise Conflict("fleet adds no devices to an adopted guest; add them to its definition with `virsh edit`")


def _firmware_warnings(result: UpdateResult, wanted: InstanceUpdate) -> list[str]:
    warnings = []
    has_uefi = result.before.guest.get("has_uefi")
    old_firmware = result.before.virtual_hardware.firmware or (GuestFirmware.UEFI if has_uefi else GuestFirmware.BIOS)
    new_firmware = result.after.virtual_hardware.firmware
    if new_firmware and new_firmware.of_disk is not old_firmware.of_disk:
        warnings.append(OTHER_LOADER.format(old_firmware.value))
    if wanted.reset_variables and result.after.virtual_hardware.tpm:
        warnings.append(SEALED_SECRETS)
    return warnings


def _network_warnings(result: UpdateResult) -> list[str]:
    left = sorted(held_addresses(result.before.request) - held_addresses(result.after.request))
    interfaces = result.after.request.get("interfaces", {})
    warnings = []
    for network, address in left:
        if network not in interfaces:
            warnings.append(f"it leaves {network}, and gives up {address}")
        elif interfaces[network].get("filtered"):
            warnings.append(f"it gives up {address} on {network}")
        else:
            warnings.append(f"it gives up {address} on {network}, which stays taken until fleet has booted it twice")
    if "interfaces" not in result.before.request:
        return [*warnings, SECOND_BOOT]
    return warnings if result.before.shown_state == InstanceState.STOPPED else [*warnings, NEXT_START]


def _in_words(result: UpdateResult) -> list[str]:
    own = [f"{constraint} does not hold on its node {result.after.node}" for constraint in result.own_breaks]
    others = [f"its tags break {broken.constraint} of instance {broken.name}" for broken in result.neighbour_breaks]
    return own + others


def _as_documents(result: UpdateResult) -> list[dict[str, str]]:
    instance = result.before
    own = [{"instance": instance.uuid, "name": instance.name, "rule": rule} for rule in result.own_breaks]
    others = [
        {"instance": broken.instance, "name": broken.name, "rule": broken.constraint}
        for broken in result.neighbour_breaks
    ]
    return own + others


def wake_worker(ctx: Context, instance: InstanceView) -> None:
    """Nothing repeats a lost wake-up. The worker also finds the new revision by itself, only later."""
    node = node_registry.get(ctx.database, instance.node) if instance.node and not instance.external else None
    if node is None or node.backend in WITHOUT_DRIVER:
        return
    ctx.wake(WakeUp(instance.uuid, node.node_id, instance.revision))
