"""The address bits of large guests, and of guests with devices."""

from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.address_bits import put_address_bits
from fleet.hypervisor.libvirt.xml.cpu import with_plain_cpu

HOST = Host(version="", domain_type="kvm", arch="x86_64", max_vcpus=8, libvirt_version=9_000_000)
DEVICE = "<hostdev type='pci'><source><address bus='1'/></source></hostdev>"


@pytest.mark.parametrize(
    ("memory_gb", "devices", "expected"),
    [
        (960, "", []),
        (961, "", [{"mode": "emulate", "bits": "42"}]),
        (4096, "", [{"mode": "emulate", "bits": "43"}]),
        (1, DEVICE, [{"mode": "passthrough"}]),
    ],
)
def test_bits_follow_memory_and_devices_and_outlast_a_cold_move(memory_gb, devices, expected):
    domain = ET.fromstring(
        f"<domain type='kvm'><os><type arch='x86_64'/></os><memory>{memory_gb * 2**20}</memory>"
        f"<cpu><maxphysaddr mode='emulate' bits='46'/></cpu><devices>{devices}</devices></domain>"
    )

    put_address_bits(domain, HOST)

    carrier = ET.fromstring(with_plain_cpu(ET.tostring(domain, encoding="unicode")))
    assert [bits.attrib for bits in carrier.iterfind("cpu/maxphysaddr")] == expected
