"""The virtual hardware that a real guest has, against its record. Simulated guests have no firmware to report."""

import pytest

from fleet.model.domains.present_virtual_hardware import as_booted, as_restored, pending_changes
from fleet.model.image import Firmware
from fleet.model.virtual_hardware import VirtualHardware

BIOS = {"machine": "pc-q35-7.2"}
UEFI = BIOS | {"has_uefi": True}
SECURE = UEFI | {"virtual_hardware": {"firmware": "secure"}}


def request_with(hardware):
    return {"virtual_hardware": hardware} if hardware else {}


@pytest.mark.parametrize(
    ("facts", "record", "pending"),
    [
        ({}, {"disk_bus": "sata"}, {}),
        (UEFI, {}, {}),
        (UEFI, {"firmware": "uefi", "os": "other", "seed": False}, {}),
        (BIOS, {"firmware": "uefi", "os": "windows"}, {"firmware": "uefi", "os": "windows"}),
        (UEFI, {"firmware": "secure"}, {"firmware": "secure"}),
        (SECURE, {"firmware": "uefi"}, {"firmware": "uefi"}),
        (BIOS | {"virtual_hardware": {"clock": "Asia/Tokyo"}}, {"clock": "Asia/Seoul"}, {"clock": "Asia/Seoul"}),
    ],
)
def test_pending_values_are_those_that_the_domain_lacks(facts, record, pending):
    assert pending_changes(facts, VirtualHardware(**record)) == pending


def test_snapshot_saves_no_pending_firmware_or_tpm():
    request = request_with({"firmware": "secure", "tpm": True, "nic_model": "e1000e"})

    assert as_booted(request, UEFI) == request_with({"firmware": "uefi", "nic_model": "e1000e"})


@pytest.mark.parametrize(
    ("record", "present", "saved", "of_snapshot", "restored"),
    [
        ({}, "uefi", {}, "uefi", {}),
        ({"firmware": "secure", "tpm": True}, "uefi", {}, "uefi", {"firmware": "uefi"}),
        ({"firmware": "uefi"}, "uefi", {}, "bios", {"firmware": "bios"}),
        ({}, "uefi", {"firmware": "secure", "tpm": True}, "uefi", {"firmware": "secure", "tpm": True}),
        ({"disk_bus": "sata"}, "bios", None, "bios", {"disk_bus": "sata"}),
    ],
)
def test_restore_names_each_firmware_that_it_changes(record, present, saved, of_snapshot, restored):
    request = as_restored(
        request_with(record),
        None if saved is None else request_with(saved),
        firmware=Firmware(of_snapshot),
        present_firmware=Firmware(present),
    )

    assert request == request_with(restored)
