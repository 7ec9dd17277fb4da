"""The virtual hardware that a domain has. It follows the instance's record at each boot, and may differ until then.

A node reports it in the stored form of `VirtualHardware`, so the guest of a cloud image reports nothing.
"""

from collections.abc import Mapping
from typing import Any, Final

import pydantic

from fleet.model.guest_devices import GuestFirmware, GuestOs
from fleet.model.image import Firmware
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.nodes.features import DEVICE_FEATURES, Feature
from fleet.model.virtual_hardware import VirtualHardware

FACT: Final = "virtual_hardware"
_NEEDED_TO_BOOT: Final = ("disk_bus", "firmware", "tpm")  # with other values, a disk may not boot or not unlock


def as_fact(reported: Mapping[str, Any]) -> Mapping[str, Any]:
    """Leave out each value that fleet would not have written, as after a `virsh edit`."""
    fact: dict[str, Any] = {}
    for name, value in reported.items():
        try:
            fact |= VirtualHardware.model_validate({name: value}).stored()
        except pydantic.ValidationError:
            continue
    return fact


def present_in(facts: Mapping[str, Any], record: VirtualHardware) -> VirtualHardware:
    """Return what the guest has. The record gives what the facts do not tell."""
    if not facts:
        return record
    present = VirtualHardware.of({"virtual_hardware": facts.get(FACT, {})})
    firmware = present.firmware or record.firmware
    if record.firmware and not present.firmware and facts.get("machine"):  # a simulated guest has no machine
        firmware = GuestFirmware.UEFI if facts.get("has_uefi") else GuestFirmware.BIOS
    system = present.os if GuestOs.WINDOWS in {present.os, record.os} else record.os  # the others have equal domains
    return present.model_copy(update={"os": system, "firmware": firmware, "seed": record.seed})


def features_of_guest(facts: Mapping[str, Any]) -> list[str]:
    """Return what a guest's present domain needs of any other node; values of `Feature`."""
    needed = set()
    if FACT in facts:
        needed = VirtualHardware.of({"virtual_hardware": facts[FACT]}).features.intersection(DEVICE_FEATURES)
    if facts.get("has_uefi"):
        needed.add(Feature.UEFI)
    if facts.get("had_tpm"):  # its state goes along, even if the device is off now
        needed.add(Feature.TPM)
    return sorted(feature.value for feature in needed)


def pending_changes(facts: Mapping[str, Any], record: VirtualHardware) -> dict[str, Any]:
    """Return the values of the record that the guest gets only at its next boot."""
    present = present_in(facts, record).model_dump(mode="json")
    return {name: value for name, value in record.model_dump(mode="json").items() if value != present[name]}


def as_booted(request: StoredRequest, facts: Mapping[str, Any]) -> StoredRequest:
    """Return the request for a snapshot, whose disk has never booted with a pending change."""
    return _with_boot_devices(request, present_in(facts, VirtualHardware.of(request)))


def as_restored(
    request: StoredRequest, saved: StoredRequest | None, *, firmware: Firmware, present_firmware: Firmware
) -> StoredRequest:
    """Return the request after a restore of the root disk. `saved` and `firmware` are those of the snapshot."""
    record = VirtualHardware.of(request)
    original = record if saved is None else VirtualHardware.of(saved)
    chosen = original.firmware if original.disk_firmware is firmware else GuestFirmware(firmware)
    is_implied = record.firmware is None and chosen is GuestFirmware(present_firmware)
    return _with_boot_devices(request, original.model_copy(update={"firmware": None if is_implied else chosen}))


def _with_boot_devices(request: StoredRequest, source: VirtualHardware) -> StoredRequest:
    values = {name: getattr(source, name) for name in _NEEDED_TO_BOOT}
    stored = VirtualHardware.of(request).model_copy(update=values).stored()
    changed = request.copy()
    changed.pop("virtual_hardware", None)
    if stored:
        changed["virtual_hardware"] = stored
    return changed
