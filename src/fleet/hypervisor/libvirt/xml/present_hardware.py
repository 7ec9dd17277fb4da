"""Reading the virtual hardware that a domain has (`model/present_hardware.py`) from its XML."""

from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.disk_bus import is_on_sata
from fleet.hypervisor.libvirt.xml.disks import element_of
from fleet.hypervisor.libvirt.xml.tpm import has_tpm
from fleet.hypervisor.libvirt.xml.virtual_hardware import drive_in
from fleet.model.disks import ROOT
from fleet.model.guest_devices import DiskBus, GuestFirmware, GuestOs, NicModel
from fleet.model.stored_request import StoredRequest


def present_hardware_in(domain: ET.Element, request: StoredRequest) -> dict[str, Any]:
    """`request` gives the bus of a guest without a disk, and the card of a guest without a network."""
    recorded = request.get("virtual_hardware", {})
    root = element_of(domain, ROOT)
    cards = [model.get("type") for model in domain.iterfind("devices/interface/model")]
    clock = domain.find("clock[@offset='timezone']")
    present: dict[str, Any] = {}
    if domain.find("features/hyperv") is not None:
        present["os"] = GuestOs.WINDOWS.value
    if is_on_sata(root) or (root is None and recorded.get("disk_bus") == DiskBus.SATA):
        present["disk_bus"] = DiskBus.SATA.value
    card = cards[0] if cards else recorded.get("nic_model")
    if card not in {None, NicModel.VIRTIO}:
        present["nic_model"] = card
    if domain.find("os/loader[@secure='yes']") is not None:
        present["firmware"] = GuestFirmware.SECURE.value
    if has_tpm(domain):
        present["tpm"] = True
    if clock is not None:
        present["clock"] = clock.get("timezone", "")
    serial = domain.findtext("sysinfo[@type='smbios']/system/entry[@name='serial']")
    if serial:
        present["serial"] = serial
    if domain.find("devices/input[@type='tablet']") is not None:
        present["tablet"] = True
    if drive_in(domain, 1) is not None:
        present["drives"] = True
    return present
