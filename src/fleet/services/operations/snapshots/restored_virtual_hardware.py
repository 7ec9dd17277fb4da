"""A restore of the root disk brings back the disk bus, the firmware and the TPM with which that disk has booted."""

from dataclasses import replace
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.records import images
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.snapshots import disk_snapshots, saved_guests
from fleet.model.disks import ROOT
from fleet.model.domains.present_virtual_hardware import as_restored
from fleet.model.guest_devices import GuestFirmware
from fleet.model.instances.stored_request import without_fields
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.storage import disk_actions
from fleet.model.storage.disk_actions import DiskActions
from fleet.services.base.features import require_feature
from fleet.services.operations.engine.guest_facts import firmware_of


def after_restore(db: Database, instance: InstanceView, snapshot: DiskSnapshot) -> InstanceView:
    saved = saved_guests.get(db, snapshot.uuid)
    request = as_restored(
        instance.request,
        saved.request if saved else None,
        firmware=snapshot.firmware,
        present_firmware=firmware_of(instance, images.by_id(db, instance.image_id or "")),
    )
    return replace(instance, request=without_fields(request, {"variables_reset"}))  # the variables come back too


def after_evacuation(
    db: Database, instance: InstanceView, actions: DiskActions, snapshot_uuid: str | None
) -> InstanceView:
    if snapshot_uuid is None or ROOT not in disk_actions.names(actions, *disk_actions.FROM_SNAPSHOT):
        return instance
    snapshot = disk_snapshots.get(db, snapshot_uuid)
    return instance if snapshot is None else after_restore(db, instance, snapshot)


def changes(before: InstanceView, after: InstanceView) -> dict[str, Any]:
    old = before.virtual_hardware.model_dump(mode="json")
    new = after.virtual_hardware.model_dump(mode="json")
    return {name: value for name, value in new.items() if value != old[name]}


def require_features(db: Database, before: InstanceView, after: InstanceView) -> None:
    for feature in sorted(after.virtual_hardware.features - before.virtual_hardware.features):
        require_feature(db, before.node, feature)


def warnings(before: InstanceView, after: InstanceView) -> tuple[str, ...]:
    changed = changes(before, after)
    if not changed:
        return ()
    values = ", ".join(f"{name}={str(value).lower()}" for name, value in changed.items())
    warning = f"the guest gets the virtual hardware of the snapshot back: {values}"
    if before.virtual_hardware.firmware is GuestFirmware.SECURE and "firmware" in changed:
        warning += ", so Secure Boot is off"
    return (warning,)


def request_patch(before: InstanceView, after: InstanceView) -> dict[str, Any] | None:
    """It names only what changes, so that an update of another value stays."""
    changed = changes(before, after)
    patch: dict[str, Any] = {}
    if changed:
        stored = after.virtual_hardware.stored()
        patch["virtual_hardware"] = {name: stored.get(name) for name in changed} if stored else None
    if before.request.get("variables_reset") != after.request.get("variables_reset"):
        patch["variables_reset"] = None
    return patch or None
