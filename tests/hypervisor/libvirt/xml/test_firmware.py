"""The firmware in a definition that moves or changes."""

from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.xml.firmware import UefiFiles, firmware_in, put_firmware, with_code
from fleet.model.domains.driver_errors import HypervisorError

PLAIN = """<domain><os firmware='efi'><firmware><feature enabled='no' name='secure-boot'/></firmware>
    <loader>/a/code</loader><nvram template='/a/vars' templateFormat='raw'>/g/nvram.fd</nvram></os></domain>"""
SECURE = PLAIN.replace("<loader>", "<loader secure='yes'>")


def test_moved_definition_forgets_what_a_newer_libvirt_derived():
    system = ET.fromstring(with_code(PLAIN, "/b/code", "/b/secure")).find("os")

    assert system.attrib == {}
    assert [(part.attrib, part.text) for part in system] == [({}, "/b/code"), ({}, "/g/nvram.fd")]


def test_moved_guest_never_gets_the_other_kind_of_firmware():
    assert ET.fromstring(with_code(SECURE, "/b/code", "/b/secure")).findtext("os/loader") == "/b/secure"
    with pytest.raises(HypervisorError, match="no UEFI firmware with Secure Boot"):
        with_code(SECURE, "/b/code", "")
    with pytest.raises(HypervisorError, match="no UEFI firmware without Secure Boot"):
        with_code(PLAIN, "", "/b/secure")


def test_only_secure_boot_has_smm():
    domain = ET.fromstring(PLAIN)
    seen = []
    for uefi in (UefiFiles(Path("/c"), Path("/v"), is_secure=True), None, UefiFiles(Path("/c"), Path("/v"))):
        put_firmware(domain, uefi)
        seen.append((firmware_in(domain), domain.find("features/smm[@state='on']") is not None))

    assert seen == [("secure", True), ("bios", False), ("uefi", False)]
