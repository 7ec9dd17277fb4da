"""The PCIe ports for data disks. A port takes one device, and cannot be added while the guest runs.

With many networks the ports outnumber q35's windows for I/O. That does no harm, as virtio behind a port uses none.
"""

from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add
from fleet.model.data_disks import DATA_DISKS_MAX

_PCIE_MACHINES: Final = ("q35", "pc-q35", "virt")
# The channel stands for its controller, which libvirt adds.
_ON_PORTS: Final = (
    *("interface", "channel", "disk[@device='disk']", "hostdev", "memballoon", "rng", "panic[@model='pvpanic']"),
    *("video/model[@type='virtio']", "controller[@model='qemu-xhci']", "controller[@model='virtio-scsi']"),
)


def add_ports(devices: ET.Element, machine: str) -> None:
    """Complete a new definition.

    libvirt fills the ports in order. The data disks get the last ones, so no other device's address depends on them.
    """
    if not machine.startswith(_PCIE_MACHINES):
        return
    data_disks = devices.findall("disk[serial]")
    other_devices = _other_devices(devices)
    add(devices, "controller", type="pci", index="0", model="pcie-root")
    for port in range(1, other_devices + DATA_DISKS_MAX + 1):
        add(devices, "controller", type="pci", index=str(port), model="pcie-root-port")
    for port, disk in enumerate(data_disks, start=other_devices + 1):
        add(disk, "address", type="pci", domain="0", bus=hex(port), slot="0", function="0")


def keep_spare_ports(devices: ET.Element) -> None:
    """Complete a stored definition that has gained interfaces, so that they take no port from a data disk."""
    ports = len(devices.findall("controller[@model='pcie-root-port']"))
    if ports:
        for _ in range(ports, _other_devices(devices) + DATA_DISKS_MAX):
            add(devices, "controller", type="pci", model="pcie-root-port")


def _other_devices(devices: ET.Element) -> int:
    return sum(len(devices.findall(kind)) for kind in _ON_PORTS) - len(devices.findall("disk[serial]"))


def has_free_port(domain: ET.Element) -> bool:
    """A machine without PCIe needs none."""
    ports = {int(port.attrib["index"]) for port in domain.iterfind("devices/controller[@model='pcie-root-port']")}
    taken = {int(address.get("bus", "0"), 16) for address in domain.iterfind("devices/*/address[@type='pci']")}
    return not ports or bool(ports - taken)
