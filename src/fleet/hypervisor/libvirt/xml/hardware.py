"""Cores, huge pages, devices and the shared CPUs in a domain's XML.

libvirt lets a migration or a saved guest change the host's side: the pins and the cell. What the guest sees must stay,
which is the topology, the balloon and the devices. Hardware of the same kind therefore gives the same elements there.

Only what fleet has set or now sets is replaced. So the definition of a guest without any of this stays as it is.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict
from typing import Final, NamedTuple
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml import device_ports
from fleet.hypervisor.libvirt.xml.elements import add, find_or_add, metadata_of, remove
from fleet.hypervisor.libvirt.xml.tpm import put_tpm
from fleet.model.hardware.cpu_list import cpu_list_text, parse_cpu_list
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment, PciDevice

# This element says that a guest's CPU set is fleet's. libvirt replaces the metadata of one namespace at a time, so it
# can be set while an operation rewrites the other metadata.
CONFINED_NAMESPACE: Final = "urn:fleet:cpus"
CONFINED_PREFIX: Final = "fleetcpus"
CONFINED_TAG: Final = "confined"
_CONFINED: Final = f"{{{CONFINED_NAMESPACE}}}{CONFINED_TAG}"
_HOSTDEVS: Final = "devices/hostdev[@type='pci']"
_PCI_PARTS: Final = ("domain", "bus", "slot", "function")

ET.register_namespace(CONFINED_PREFIX, CONFINED_NAMESPACE)


class Gpus(NamedTuple):
    uuids: tuple[str, ...] = ()
    functions: tuple[PciDevice, ...] = ()  # of the cards; a kind is empty if it is unknown


class SharedCpus(NamedTuple):
    """Where a guest without cores of its own runs."""

    cpus: str = ""  # a CPU list; empty: all
    are_remote: bool = False  # none of them is in the cell of its huge pages


NO_GPUS: Final = Gpus()
ALL_CPUS: Final = SharedCpus()


def put_hardware(domain: ET.Element, hardware: Assignment, gpus: Gpus, shared: SharedCpus) -> None:
    """Give one of fleet's definitions this hardware, in place of what it has."""
    device_ports.keep_only(domain, hardware.addresses)
    _put_elements(domain, hardware, gpus, shared)
    metadata = metadata_of(domain)
    metadata["gpu_uuids"] = " ".join(gpus.uuids)
    metadata.pop("hardware", None)
    metadata.pop("gpu_kinds", None)
    if hardware:
        metadata["hardware"] = json.dumps(asdict(hardware))
    if gpus.functions:
        metadata["gpu_kinds"] = json.dumps(dict(gpus.functions))


def _put_elements(domain: ET.Element, hardware: Assignment, gpus: Gpus, shared: SharedCpus) -> None:
    metadata = metadata_of(domain)
    old = hardware_in(metadata)
    had_gpus = bool(metadata.get("gpu_uuids"))
    if old.cores or hardware.cores:
        _put_topology(domain, hardware)
    if old.cores or hardware.cores or shared.cpus or is_confined(domain):
        _put_pins(domain, hardware, shared)
    if old.cell is not None or hardware.cell is not None:
        _put_cell(domain, hardware, shared)
    if old.groups or had_gpus or hardware.groups or gpus.functions:
        _put_devices(domain, [device.address for device in (*gpus.functions, *hardware.devices)])
    if old or had_gpus or hardware or gpus.functions:
        _put_locking(domain, is_locked=bool(hardware or gpus.functions))


def with_hardware(xml: str, hardware: Assignment, gpus: Gpus, shared: SharedCpus) -> str:
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    put_hardware(domain, hardware, gpus, shared)
    return ET.tostring(domain, encoding="unicode")


def carrier_xml(xml: str, shared: SharedCpus) -> str:
    """Rewrite a stopped guest's definition for a paused start, in which QEMU only works on its disk.

    That needs none of its hardware, which may be gone. The metadata stay, because the guest still holds it.
    """
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    _put_elements(domain, NO_HARDWARE, NO_GPUS, shared)
    put_tpm(domain, wanted=False)  # libvirt would replace a missing state
    return ET.tostring(domain, encoding="unicode")


def _put_topology(domain: ET.Element, hardware: Assignment) -> None:
    """The spare threads of the last core are vCPUs that are not plugged in."""
    vcpu = find_or_add(domain, "vcpu")
    plugged = vcpu.attrib.pop("current", vcpu.text or "1")
    remove(domain, "cpu/topology")
    vcpu.text = str(len(hardware.cpus)) if hardware.cores else plugged
    if vcpu.text != plugged:
        vcpu.set("current", plugged)
    if hardware.cores:
        remove(domain, "vcpus")  # it lists vCPUs for unplugging, which would free no core
        cpu = find_or_add(domain, "cpu")
        add(cpu, "topology", sockets="1", cores=str(len(hardware.cores)), threads=str(hardware.threads_per_core))


def _put_pins(domain: ET.Element, hardware: Assignment, shared: SharedCpus) -> None:
    """The `cpuset` of <vcpu> holds for each thread without a pin: the emulator, I/O threads and added vCPUs."""
    remove(domain, "cputune/vcpupin", "cputune/emulatorpin", "cputune/iothreadpin", f"metadata/{_CONFINED}")
    vcpu = find_or_add(domain, "vcpu")
    vcpu.attrib.pop("cpuset", None)
    if hardware.cores:
        # The emulator shares the guest's own cores. Only they are sure to be in its cell and free of other guests.
        own_cpus = cpu_list_text(hardware.cpus)
        vcpu.set("cpuset", own_cpus)
        tuning = find_or_add(domain, "cputune")
        for number, cpu in enumerate(hardware.cpus):
            add(tuning, "vcpupin", vcpu=str(number), cpuset=str(cpu))
        add(tuning, "emulatorpin", cpuset=own_cpus)
    elif shared.cpus:
        vcpu.set("cpuset", shared.cpus)
        add(find_or_add(domain, "metadata"), _CONFINED)


def _put_cell(domain: ET.Element, hardware: Assignment, shared: SharedCpus) -> None:
    remove(domain, "numatune", "memoryBacking/hugepages")
    if hardware.cell is not None:
        # Ordinary guests can fill any cell. Under `strict`, the kernel would then kill a guest although other cells
        # have room, even a guest with huge pages: the emulator's own memory is bound too (docs/adr/0051).
        # With either mode, libvirt 9.0 has QEMU allocate huge pages on the cell's CPUs, and QEMU exits if it may use
        # none of them. `restrictive` binds the memory through the cgroup alone, which `Confinement` opens later.
        mode = "restrictive" if shared.are_remote and not hardware.cores else "preferred"
        add(add(domain, "numatune"), "memory", mode=mode, nodeset=str(hardware.cell))
    if hardware.page_size_mb:
        pages = add(find_or_add(domain, "memoryBacking"), "hugepages")
        add(pages, "page", size=str(hardware.page_size_mb * 1024), unit="KiB")


def _put_devices(domain: ET.Element, addresses: list[str]) -> None:
    """A device that stays keeps its element, and with it its slot in the guest."""
    devices = find_or_add(domain, "devices")
    present = {_address_of(hostdev): hostdev for hostdev in domain.iterfind(_HOSTDEVS)}
    unwanted = [hostdev for address, hostdev in present.items() if address not in addresses]
    for hostdev in unwanted:
        devices.remove(hostdev)
    for address in dict.fromkeys(addresses):
        if address in present:
            continue
        hostdev = add(devices, "hostdev", mode="subsystem", type="pci", managed="yes")
        parts = zip(_PCI_PARTS, address.replace(".", ":").split(":"), strict=True)
        add(add(hostdev, "source"), "address", **{name: f"0x{part}" for name, part in parts})


def _put_locking(domain: ET.Element, *, is_locked: bool) -> None:
    """No other guest may count on locked memory, so merging or returning its pages would only slow its guest."""
    remove(domain, "memoryBacking/nosharepages")
    if is_locked:
        add(find_or_add(domain, "memoryBacking"), "nosharepages")
    for balloon in domain.iterfind("devices/memballoon[@model='virtio']"):
        balloon.set("freePageReporting", "off" if is_locked else "on")


def hardware_in(metadata: Mapping[str, str]) -> Assignment:
    return Assignment.from_json(json.loads(metadata["hardware"])) if "hardware" in metadata else NO_HARDWARE


def gpus_in(domain: ET.Element) -> Gpus:
    metadata = metadata_of(domain)
    uuids = tuple(metadata.get("gpu_uuids", "").split())
    if not uuids:
        return NO_GPUS
    kinds = json.loads(metadata.get("gpu_kinds", "{}"))  # stored(0.2.0): its domains lack them
    named = {device.address for device in hardware_in(metadata).devices}
    addresses = [address for address in pci_addresses_in(domain) if address not in named]
    return Gpus(uuids, tuple(PciDevice(address, kinds.get(address, "")) for address in addresses))


def pci_addresses_in(domain: ET.Element) -> tuple[str, ...]:
    return tuple(map(_address_of, domain.iterfind(_HOSTDEVS)))


def _address_of(hostdev: ET.Element) -> str:
    [address] = hostdev.findall("source/address")
    return "{:04x}:{:02x}:{:02x}.{:x}".format(*(int(address.get(part, "0"), 16) for part in _PCI_PARTS))


def memory_mode_in(domain: ET.Element, cell: int | None) -> str | None:
    """Return libvirt's mode that ties the memory to exactly this cell, if any."""
    memory = None if cell is None else domain.find(f"numatune/memory[@nodeset='{cell}']")
    return None if memory is None else memory.get("mode")


def is_confined(domain: ET.Element) -> bool:
    return domain.find(f"metadata/{_CONFINED}") is not None


def cpu_lists_in(domain: ET.Element) -> frozenset[str]:
    """Return the CPU lists of all threads, also of vCPUs that may yet be added. An empty list stands for all CPUs."""
    pins = [pin for tag in ("vcpupin", "emulatorpin", "iothreadpin") for pin in domain.iterfind(f"cputune/{tag}")]
    lists = {pin.get("cpuset", "") for pin in pins}
    threads = int(domain.findtext("vcpu", "1")) + int(domain.findtext("iothreads", "0")) + 1  # with the emulator
    if len(pins) < threads:
        vcpu = domain.find("vcpu")
        lists.add("" if vcpu is None else vcpu.get("cpuset", ""))
    return frozenset(lists)


def union_of(cpu_lists: frozenset[str]) -> str:
    if "" in cpu_lists:
        return ""
    try:
        return cpu_list_text(parse_cpu_list(",".join(cpu_lists)))
    except ValueError:  # libvirt accepts numbers that no kernel has, and a foreign domain must not break the list
        return ""
