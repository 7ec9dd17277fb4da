"""The PCIe ports for data disks. A port takes one device, and cannot be added while the guest runs.

With many networks the ports outnumber q35's windows for I/O. That does no harm, as virtio behind a port uses none.
But each e1000e takes a window, and SeaBIOS halts when they run out. So the last cards of many sit on the root bus.
"""

from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add, remove
from fleet.model.data_disks import DATA_DISKS_MAX

_PCIE_MACHINES: Final = ("q35", "pc-q35", "virt")
_E1000E_ON_PORTS_MAX: Final = 8
_ROOT_SLOTS: Final = range(0x10, 0x1A)  # libvirt fills the lower ones with ports, and has uses for the higher ones
_ON_ROOT_BUS: Final = "address[@type='pci'][@bus='0x00']"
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
    data_disks = devices.findall("disk[serial]/target[@bus='virtio']/..")
    other_devices = _other_devices(devices)
    add(devices, "controller", type="pci", index="0", model="pcie-root")
    for port in range(1, other_devices + DATA_DISKS_MAX + 1):
        add(devices, "controller", type="pci", index=str(port), model="pcie-root-port")
    for port, disk in enumerate(data_disks, start=other_devices + 1):
        _put_on_port(disk, port)
    _seat_cards(devices)


def keep_spare_ports(devices: ET.Element) -> None:
    """Complete a stored definition that has gained interfaces, so that they take no port from a data disk."""
    ports = len(devices.findall("controller[@model='pcie-root-port']"))
    if ports:
        for _ in range(ports, _other_devices(devices) + DATA_DISKS_MAX):
            last = max(int(controller.attrib["index"]) for controller in devices.iterfind("controller[@type='pci']"))
            add(devices, "controller", type="pci", index=str(last + 1), model="pcie-root-port")
        _seat_cards(devices)


def _seat_cards(devices: ET.Element) -> None:
    # libvirt would put these behind a bridge, where the guest has other names for them than for the other models.
    for card in devices.iterfind("interface/model[@type='vmxnet3']/.."):
        if card.find("address") is None and (free := _free_ports(devices)):
            _put_on_port(card, min(free))
    on_root_bus = devices.findall(f"*/{_ON_ROOT_BUS}/..")
    taken = {int(address.attrib["slot"], 16) for address in devices.iterfind(f"*/{_ON_ROOT_BUS}")}
    free_slots = [slot for slot in _ROOT_SLOTS if slot not in taken]
    on_ports = [card for card in devices.iterfind("interface/model[@type='e1000e']/..") if card not in on_root_bus]
    for card, slot in zip(on_ports[_E1000E_ON_PORTS_MAX:], free_slots, strict=False):
        remove(card, "address")
        add(card, "address", type="pci", domain="0", bus="0x00", slot=hex(slot), function="0")


def _put_on_port(device: ET.Element, port: int) -> None:
    add(device, "address", type="pci", domain="0", bus=hex(port), slot="0", function="0")


def _free_ports(devices: ET.Element) -> set[int]:
    ports = {int(port.attrib["index"]) for port in devices.iterfind("controller[@model='pcie-root-port']")}
    return ports - {int(address.get("bus", "0"), 16) for address in devices.iterfind("*/address[@type='pci']")}


def _other_devices(devices: ET.Element) -> int:
    return sum(len(devices.findall(kind)) for kind in _ON_PORTS) - len(devices.findall("disk[serial]"))


def has_free_port(domain: ET.Element) -> bool:
    """A machine without PCIe needs none."""
    if domain.find("devices/controller[@model='pcie-root-port']") is None:
        return True
    return any(map(_free_ports, domain.iterfind("devices")))
