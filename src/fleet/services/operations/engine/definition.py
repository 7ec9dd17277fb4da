"""The domain that a node must define for an instance, from what the ledger holds."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from fleet.ledger.capacity import gpus
from fleet.ledger.records import images
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.snapshots import disk_snapshots, saved_guests
from fleet.model.domains.board import FIRST_BOARD_VERSION, board_version_of
from fleet.model.domains.domain import DomainRecord
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import refused
from fleet.model.errors import Conflict
from fleet.model.hardware.hardware import NO_HARDWARE
from fleet.model.instances.request_traits import Domain
from fleet.model.instances.stored_request import without_fields
from fleet.model.lifecycle import OperationKind
from fleet.model.request import fields_with
from fleet.model.snapshots.disk_snapshot import DiskFiles, DiskSnapshot
from fleet.services.disk_snapshots import reading
from fleet.services.operations.creation.addresses import (
    domain_interfaces,
    has_gateway_routes,
    has_new_machine_id,
    has_portable_seed,
)
from fleet.services.operations.engine.guest_facts import (
    SEED_OFFSET,
    firmware_of,
    had_tpm,
    has_own_disk,
    virtio_disks_of,
)
from fleet.services.operations.engine.held_operation import HeldOperation
from fleet.services.operations.moves import moved_networks
from fleet.services.operations.moves.hardware_moves import assignment_on
from fleet.services.scheduling import cpu_choice, machine_choice

NOT_KEPT_IN_DOMAIN: Final = fields_with(Domain.OMITS)


@dataclass(frozen=True, slots=True)
class Definition:
    """The domain of an instance, or the reason why it cannot be defined."""

    spec: DomainSpec | None
    problem: str = ""
    snapshot: DiskSnapshot | None = None  # the node must install it as the disk
    disk_files: Mapping[str, DiskFiles] = field(default_factory=dict)  # by the name of the disk to install

    def require(self) -> DomainSpec:
        if self.spec is None:
            raise refused(self.problem)
        return self.spec


def definition_of(
    operation: HeldOperation, instance: InstanceView, *, disk_of: InstanceView | None = None, **overrides: Any
) -> Definition:
    """`disk_of` is the source of a fork."""
    boot = images.by_id(operation.db, instance.image_id) if instance.image_id else None
    if instance.image_id and boot is None:
        return Definition(None, f"image {instance.image} was removed before the instance was made")
    firmware = firmware_of(disk_of or instance, boot)
    if boot is not None:  # after a database loss, it may have been added again with another firmware
        boot = replace(boot, firmware=firmware)
    held = gpus.held_by(operation.db, instance.uuid, operation.leased.node_id) if instance.request.get("gpus") else {}
    hardware = NO_HARDWARE
    if instance.has_cores_or_pages or instance.custom_resources:
        hardware = assignment_on(operation.db, instance.uuid, operation.leased.node_id)
    record = record_of(instance)
    is_new = operation.leased.kind in {OperationKind.CREATE, OperationKind.FORK}
    machine = instance.guest.get("machine", "")
    if operation.leased.kind in {OperationKind.CREATE, OperationKind.EVACUATE, OperationKind.REVIVE}:
        machine = machine_choice.for_new_domain(operation.ctx, machine, operation.leased.node_id)
    if is_new:
        cpu = cpu_choice.for_new_guest(operation.ctx, operation.leased.node_id)
    elif operation.leased.kind in {OperationKind.EVACUATE, OperationKind.REVIVE}:
        cpu = cpu_choice.for_recovered_guest(operation.ctx, instance, operation.leased.node_id)
    else:
        cpu = cpu_choice.as_present(operation.ctx, instance.guest)
    spec = DomainSpec(
        uuid=instance.uuid,
        name=instance.name,
        cpus=instance.cpus,
        memory_mb=instance.memory_mb,
        disk_gb=instance.disk_gb,
        pool=instance.pool,
        data_disks=instance.data_disks,
        unconfirmed_disks=instance.unconfirmed_disks,
        image=instance.image,
        gpus=instance.request.get("gpus", 0),
        gpu_profile=instance.request.get("gpu_profile", ""),
        gpu_uuids=tuple(uuid for uuid, unit in held.items() if not unit.withheld),
        gpu_addresses={uuid: unit.pci_address for uuid, unit in held.items() if unit.pci_address},
        gpu_holders={uuid: unit.holder for uuid, unit in held.items() if unit.holder},
        hardware=hardware,
        namespace=instance.namespace,
        request=record.request,
        revision=record.revision,
        protected=record.protected,
        protected_by=record.protected_by,
        user_data_sha256=record.user_data_sha256,
        disk_ids=record.disk_ids,
        boot=boot,
        own_disk=has_own_disk(disk_of or instance),
        own_firmware=firmware,
        had_tpm=had_tpm(disk_of or instance),
        cdroms=images.in_drives(operation.db, instance.uuid) if instance.cdroms else (),
        ssh_keys=tuple(instance.request.get("ssh_keys", ())),
        user_data=instance.request.get("user_data", ""),
        networks=moved_networks.of_new_domain(operation.db, instance, operation.leased.node),
        interfaces=domain_interfaces(instance, is_new=is_new),
        gateway_routes=has_gateway_routes(instance, is_new=is_new),
        portable_seed=has_portable_seed(instance, is_new=is_new),
        new_machine_id=has_new_machine_id(instance, operation.leased.kind),
        host_name=instance.guest.get("host_name") or instance.request.get("identity", {}).get("host_name", ""),
        seed_utc_offset_seconds=instance.guest.get(SEED_OFFSET, 0 if is_new else None),
        machine=machine,
        board_version=board_version_of((disk_of or instance).guest),
        virtio_disks=virtio_disks_of(disk_of or instance),
        panic_device=not instance.lacks_panic_device,
        cpu_model=cpu.model,
        shared_cpu=cpu.shared,
        cpu_controls=cpu.controls,
    )
    return Definition(replace(spec, **overrides))


def definition_from(
    operation: HeldOperation, instance: InstanceView, snapshot_uuid: str | None, **overrides: Any
) -> Definition:
    """Return the definition for a new disk: from that snapshot, or else from the instance's image."""
    if snapshot_uuid is None:
        return definition_of(operation, instance, own_disk=False, **overrides)
    snapshot = disk_snapshots.get(operation.db, snapshot_uuid)
    if snapshot is None:
        return Definition(None, "its snapshot was deleted")
    saved = saved_guests.get(operation.db, snapshot_uuid)
    if saved is not None and saved.had_tpm:
        overrides["had_tpm"] = True
    if "identity" in instance.request and not snapshot.is_imported:  # a recreated guest is the same machine
        saved_version = saved.board_version if saved else FIRST_BOARD_VERSION  # stored(0.4.0): it saved no settings
        overrides["board_version"] = board_version_of(instance.guest, at_create=saved_version)
    definition = definition_of(operation, instance, own_disk=True, own_firmware=snapshot.firmware, **overrides)
    only_disks = operation.leased.only_disks
    # stored(0.2.0): it queued such operations without admitting the snapshot's data disks, and no revision may admit.
    if definition.spec is not None and not snapshot.fits(definition.spec.data_disks, only_disks):
        return Definition(None, "the data disks of its snapshot were not admitted; repeat the request")
    try:
        files = {disk.name: reading.files_of(operation.db, snapshot, disk.name) for disk in snapshot.chosen(only_disks)}
    except Conflict as error:
        return Definition(None, error.detail)
    return replace(definition, snapshot=snapshot, disk_files=files)


def record_of(instance: InstanceView) -> DomainRecord:
    return DomainRecord(
        name=instance.name,
        request=without_fields(instance.request, NOT_KEPT_IN_DOMAIN),
        revision=instance.revision,
        protected=instance.protected,
        protected_by=instance.protected_by,
        user_data_sha256=instance.user_data_sha256 or "",
        disk_ids=instance.disk_ids,
    )
