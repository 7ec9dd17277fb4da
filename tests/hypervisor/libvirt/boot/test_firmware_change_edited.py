"""A start keeps the Secure Boot that an operator has added with `virsh edit`. libvirt is a stand-in."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from fleet.hypervisor.libvirt.boot.firmware_change import FirmwareChange
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, read_definition
from fleet.hypervisor.libvirt.xml.firmware import UefiFiles
from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.volume import Volume
from tests.hypervisor.single_guest import EMPTY

HOST = Host(version="", domain_type="kvm", arch="x86_64", machine="q35", max_vcpus=64)
FILES = GuestFiles(disks=(DefinedDisk(volume=Volume.of_file(Path("/disk"))),), seed=Path("/seed"), console=Path("/log"))


def secure_domain(folder, *, is_edited):
    """Its variables have no keys that the worker could read."""
    uefi = UefiFiles(Path("/code"), folder / "variables", is_secure=not is_edited)
    xml = domain_xml(EMPTY, HOST, replace(FILES, uefi=uefi), ()).replace('secure="no"', 'secure="yes"')
    return MagicMock(XMLDesc=lambda flags: xml, hasManagedSaveImage=lambda: False)


def change_for(domain):
    link = MagicMock(on_domain=lambda uuid, call: call(domain))
    link.definition.return_value = read_definition(domain.XMLDesc(0))
    return FirmwareChange(link=link, storage=MagicMock(), access=MagicMock(), descriptors=())


@pytest.mark.parametrize(("firmware", "needs_no_change"), [(None, True), ("uefi", False), ("secure", False)])
def test_only_a_chosen_firmware_replaces_that_of_an_operator(tmp_path, firmware, needs_no_change):
    running = secure_domain(tmp_path, is_edited=True)
    spec = replace(EMPTY, request={"virtual_hardware": {"firmware": firmware}})

    assert change_for(running).put(spec) is needs_no_change


def test_only_own_secure_boot_needs_keys(tmp_path):
    edited = secure_domain(tmp_path, is_edited=True)
    own = secure_domain(tmp_path, is_edited=False)

    change_for(edited).require_keys(edited)
    with pytest.raises(HypervisorError, match="have no keys"):
        change_for(own).require_keys(own)
