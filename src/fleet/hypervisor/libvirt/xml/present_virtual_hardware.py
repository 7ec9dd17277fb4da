"""Reading the virtual hardware that a domain has (`model/domains/present_virtual_hardware.py`) from its XML."""

from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import metadata_of
from fleet.hypervisor.libvirt.xml.firmware import has_own_secure_boot
from fleet.hypervisor.libvirt.xml.guest_devices import applied_devices
from fleet.hypervisor.libvirt.xml.tpm import has_tpm
from fleet.hypervisor.libvirt.xml.virtual_hardware import cold_devices_in
from fleet.model.guest_devices import GuestFirmware, GuestOs


def present_virtual_hardware_in(domain: ET.Element) -> dict[str, Any]:
    """Leave out what an operator has added. No update removes that, so it would stay pending for ever."""
    present = dict(applied_devices(metadata_of(domain)).stored())
    if present.get("os") == GuestOs.OTHER:  # its domain equals that of Linux
        del present["os"]
    if has_own_secure_boot(domain):
        present["firmware"] = GuestFirmware.SECURE.value
    if has_tpm(domain):
        present["tpm"] = True
    cold_devices = cold_devices_in(domain)
    if cold_devices.tablet:
        present["tablet"] = True
    if cold_devices.drives:
        present["drives"] = True
    return present
