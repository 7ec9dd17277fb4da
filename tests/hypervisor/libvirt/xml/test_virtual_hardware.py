"""The tablet and the drives in a definition. `test_drives.py` runs them on QEMU."""

from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, read_definition
from fleet.hypervisor.libvirt.xml.elements import add
from fleet.hypervisor.libvirt.xml.virtual_hardware import put_virtual_hardware
from fleet.model.virtual_hardware import DEFAULT_VIRTUAL_HARDWARE
from fleet.storage.volume import Volume
from tests.hypervisor.single_guest import EMPTY

AMD64 = Host(version="", domain_type="kvm", arch="x86_64", machine="q35", max_vcpus=64)
ARM64 = replace(AMD64, arch=AARCH64, machine="virt", has_virtio_video=True)
CDROM = Path("/images/a.iso")
ROOT_DISK = DefinedDisk(volume=Volume.of_file(Path("/disk.raw")))
FILES = GuestFiles(disks=(ROOT_DISK,), seed=Path("/seed"), console=Path("/log"), cdroms=(None, CDROM))


def defined(host, **hardware):
    return ET.fromstring(domain_xml(replace(EMPTY, request={"virtual_hardware": hardware}), host, FILES, ()))


def ports(domain):
    return len(domain.findall("devices/controller[@model='pcie-root-port']"))


@pytest.mark.parametrize(("host", "bus"), [(AMD64, "sata"), (ARM64, "scsi")])
def test_controllers_take_no_port_from_the_data_disks(host, bus):
    domain = defined(host, drives=True, tablet=True)

    assert [target.get("bus") for target in domain.iterfind("devices/disk[@device='cdrom']/target")] == [bus, bus]
    assert [usb.get("model") for usb in domain.iterfind("devices/controller[@type='usb']")] == ["qemu-xhci"]
    assert ports(domain) == ports(defined(host)) + 1  # for USB on amd64, and for SCSI on arm64


def test_cdrom_is_a_file_of_the_domain_but_no_disk():
    definition = read_definition(ET.tostring(defined(AMD64, drives=True, seed=False), encoding="unicode"))

    assert definition.files == {CDROM, Path("/disk.raw")}
    assert definition.disk_sources == ("/disk.raw",)
    assert [disk.target for disk in definition.disks] == ["vda"]


def test_devices_of_an_operator_stay():
    domain = defined(AMD64, drives=True, tablet=True)
    drive = add(domain.find("devices"), "disk", type="file", device="cdrom")
    tablet = add(domain.find("devices"), "input", type="tablet", bus="usb")

    put_virtual_hardware(domain, DEFAULT_VIRTUAL_HARDWARE, (), AMD64)

    assert domain.findall("devices/disk[@device='cdrom']") == [drive]
    assert domain.findall("devices/input") == [tablet]
