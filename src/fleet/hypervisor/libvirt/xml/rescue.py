"""The live definition of a guest in a rescue. Its stored definition never changes."""

from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.disk_bus import is_on_sata
from fleet.hypervisor.libvirt.xml.disks import DATA_TARGETS, SEED_TARGET, element_of, seed_element, set_volume
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, add_boot, rescue_metadata
from fleet.hypervisor.libvirt.xml.elements import add, find_or_add, metadata_of, remove
from fleet.hypervisor.libvirt.xml.firmware import put_smm
from fleet.hypervisor.libvirt.xml.guest_devices import put_nic_model
from fleet.hypervisor.libvirt.xml.tpm import put_tpm
from fleet.model.disks import ROOT
from fleet.model.domains.driver_errors import refused
from fleet.model.guest_devices import NicModel
from fleet.model.power.rescue import Rescue
from fleet.storage.volume import Volume

RESCUE_TARGET: Final = DATA_TARGETS[-1]  # the own disks keep their targets


def rescue_xml(stored_xml: str, host: Host, volume: Volume, files: GuestFiles, rescue: Rescue) -> str:
    """Return a definition without the guest's disks and drives. The volume gets the root disk's address and limits.

    All its devices are virtio, and its clock is in UTC, as a cloud image expects.
    """
    domain = ET.fromstring(stored_xml)  # noqa: S314 - libvirt wrote it
    metadata_of(domain).update(rescue_metadata(rescue))
    disk = element_of(domain, ROOT)
    seed = domain.find(f"devices/disk/target[@dev='{SEED_TARGET}']/..")
    if disk is None:
        raise refused("the guest's definition lacks its root disk")
    new_ports = 1  # for the own root disk
    if seed is None:
        seed = seed_element(files.seed)
        new_ports += 1
    set_volume(disk, volume)
    if is_on_sata(disk):
        remove(disk, "address", "alias")
        new_ports += 1
    find_or_add(disk, "target").attrib = {"dev": RESCUE_TARGET, "bus": "virtio"}
    remove(seed, "source")
    add(seed, "source", file=str(files.seed))
    remove(domain, "devices/disk")
    put_tpm(domain, wanted=False)  # a rescue system could clear it or lock it, and must boot without its state
    [devices] = domain.findall("devices")
    devices.extend([disk, seed])
    if devices.find("controller[@model='pcie-root']") is not None:
        for _ in range(new_ports):
            add(devices, "controller", type="pci", model="pcie-root-port")

    put_nic_model(domain, NicModel.VIRTIO)
    find_or_add(domain, "clock").attrib = {"offset": "utc"}

    [system] = domain.findall("os")
    system.attrib.pop("firmware", None)
    system[:] = system.findall("type")
    has_memory_slots = domain.find("maxMemory") is not None
    add_boot(system, host, files, saves_buffers=has_memory_slots and devices.find("hostdev") is None)
    put_smm(domain)
    remove(domain, "os/boot", "devices/*/boot")
    add(disk, "boot", order="1")

    # A second boot would see the own disks, and could take the broken root for its own.
    find_or_add(domain, "on_reboot").text = "destroy"
    find_or_add(domain, "on_crash").text = "destroy"
    return ET.tostring(domain, encoding="unicode")
