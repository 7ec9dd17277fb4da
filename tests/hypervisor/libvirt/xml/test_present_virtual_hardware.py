"""A domain's XML gives back the record from which it was made."""

from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, read_definition
from fleet.hypervisor.libvirt.xml.firmware import UefiFiles
from fleet.model.domains.present_virtual_hardware import as_fact
from fleet.storage.volume import Volume
from tests.hypervisor.single_guest import EMPTY

HOST = Host(version="", domain_type="kvm", arch="x86_64", machine="q35", max_vcpus=64)
FILES = GuestFiles(disks=(DefinedDisk(volume=Volume.of_file(Path("/disk"))),), seed=Path("/seed"), console=Path("/log"))


def xml_of(hardware, host=HOST):
    return domain_xml(replace(EMPTY, request={"virtual_hardware": hardware}), host, FILES, ())


@pytest.mark.parametrize("domain_type", ["kvm", "qemu"])
@pytest.mark.parametrize(
    "hardware",
    [
        {},
        {"drives": True, "tablet": True},
        {"os": "windows", "disk_bus": "sata", "nic_model": "vmxnet3", "clock": "Asia/Tokyo", "serial": "<A & B>"},
    ],
)
def test_definition_has_the_hardware_of_its_record(hardware, domain_type):
    xml = xml_of(hardware, replace(HOST, domain_type=domain_type))

    assert read_definition(xml).domain.present_hardware == hardware


def test_card_that_fleet_does_not_offer_is_not_reported():
    card = "<interface type='user'><model type='rtl8139'/></interface>"
    domain = read_definition(xml_of({"tablet": True}).replace("</devices>", f"{card}</devices>")).domain

    assert as_fact(domain.present_hardware) == {"tablet": True}


@pytest.mark.parametrize(
    ("part", "edited"),
    [
        ("</devices>", "<input type='tablet' bus='usb'/></devices>"),
        ("</devices>", "<interface type='user'><model type='e1000e'/></interface></devices>"),
        ('dev="vda" bus="virtio"', 'dev="sda" bus="sata"'),
        ("</features>", "<hyperv><relaxed state='on'/></hyperv></features>"),
        ("</os>", "<loader secure='yes'>/code</loader><nvram>/variables</nvram></os>"),
        ("</os>", "</os><clock offset='timezone' timezone='Asia/Tokyo'/>"),
        ("</os>", "</os><sysinfo type='smbios'><system><entry name='serial'>1</entry></system></sysinfo>"),
    ],
)
def test_edit_of_an_operator_is_not_reported(part, edited):
    xml = xml_of({})
    assert part in xml

    assert read_definition(xml.replace(part, edited)).domain.present_hardware == {}


def test_own_secure_boot_is_reported():
    files = replace(FILES, uefi=UefiFiles(Path("/code"), Path("/variables"), is_secure=True))

    assert read_definition(domain_xml(EMPTY, HOST, files, ())).domain.present_hardware == {"firmware": "secure"}
