"""The width of an x86 guest's physical addresses. QEMU's default of 40 bits covers 1 TiB."""

from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.elements import add, remove
from fleet.hypervisor.libvirt.xml.hardware import pci_addresses_in
from fleet.model.base.units import GIB

SINCE_LIBVIRT: Final = 8_007_000
DEFAULT_BYTES: Final = 2**40
PCI_WINDOWS_BYTES: Final = 64 * GIB


def put_address_bits(domain: ET.Element, host: Host) -> None:
    """Call this after the memory or the devices of a stored definition have changed."""
    cpu = domain.find("cpu")
    if cpu is None or host.arch != "x86_64" or host.libvirt_version < SINCE_LIBVIRT:
        return
    remove(domain, "cpu/maxphysaddr")
    needed_bytes = int(domain.findtext("memory", "0")) * 1024 + PCI_WINDOWS_BYTES
    if pci_addresses_in(domain) and domain.get("type") == "kvm":
        add(cpu, "maxphysaddr", mode="passthrough")  # a device's memory can have any size
    elif needed_bytes > DEFAULT_BYTES:
        # A fixed number keeps the guest migratable. With an AMD processor, QEMU puts this much memory above 1 TiB.
        last_address = DEFAULT_BYTES + needed_bytes - 1
        add(cpu, "maxphysaddr", mode="emulate", bits=str(last_address.bit_length()))
