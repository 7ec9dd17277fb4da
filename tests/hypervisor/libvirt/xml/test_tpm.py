"""fleet adds and removes its own TPM, and leaves that of an operator."""

from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.xml.present_virtual_hardware import present_virtual_hardware_in
from fleet.hypervisor.libvirt.xml.tpm import with_tpm

PLAIN = "<domain><devices /></domain>"
EDITED = '<domain><devices><tpm model="tpm-crb"><backend type="emulator" version="2.0" /></tpm></devices></domain>'


def test_own_tpm_is_reported_and_can_be_removed():
    xml = with_tpm(PLAIN, wanted=True)

    assert present_virtual_hardware_in(ET.fromstring(xml)) == {"tpm": True}
    assert with_tpm(xml, wanted=False) == PLAIN


@pytest.mark.parametrize("xml", [EDITED, EDITED.replace('"2.0"', '"2.0" persistent_state="yes"')])
def test_tpm_of_an_operator_stays_and_is_not_reported(xml):
    assert with_tpm(xml, wanted=False) == xml
    assert present_virtual_hardware_in(ET.fromstring(xml)) == {}


def test_tpm_of_an_operator_becomes_the_wanted_one():
    [device] = ET.fromstring(with_tpm(EDITED, wanted=True)).findall("devices/tpm")

    assert (device.get("model"), device.find("backend").get("persistent_state")) == ("tpm-crb", "yes")
