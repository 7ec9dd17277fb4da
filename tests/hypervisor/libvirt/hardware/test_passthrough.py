"""Passing GPUs through, on a stand-in for the PCI bus."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.hardware.passthrough import first_obstacle, functions_of
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, read_definition
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.hardware.gpu_report import CardHolder
from fleet.storage.volume import Volume
from tests.hypervisor.libvirt_driver import TEST_DRIVER, load_binding, open_driver
from tests.hypervisor.single_guest import EMPTY
from tests.support.hosts.pci_bus import AUDIO, BRIDGE, GPU, NIC, USB, add_device

CARD = "0000:3b:00.0"
HOST = Host(version="", domain_type="kvm", arch="x86_64", machine="q35", max_vcpus=8, libvirt_version=9_000_000)
FILES = GuestFiles(
    disks=(DefinedDisk(volume=Volume.of_file(Path("/g/disk.raw"))),),
    seed=Path("/g/seed.iso"),
    console=Path("/g/console.log"),
)


@pytest.fixture
def bus(tmp_path, monkeypatch):
    monkeypatch.setattr("fleet.sysfs.ROOT", tmp_path)
    return tmp_path


def with_cards(*addresses: str, holder: str = "") -> DomainSpec:
    cards = {f"GPU-{number}": address for number, address in enumerate(addresses)}
    holders = dict.fromkeys(cards, holder)
    return replace(EMPTY, gpus=len(cards), gpu_uuids=tuple(cards), gpu_addresses=cards, gpu_holders=holders)


def test_guest_gets_all_functions_of_its_card_and_the_hosts_address_bits(bus):
    add_device(bus, "0000:3a:00.0", BRIDGE, "pcieport", group=1)
    add_device(bus, CARD, GPU, "nvidia", group=1)
    add_device(bus, "0000:3b:00.1", AUDIO, "snd_hda_intel", group=1)
    add_device(bus, "0000:3b:00.2", USB, "xhci_hcd", group=1)
    spec = with_cards("3B:00.0")

    xml = domain_xml(spec, HOST, FILES, [])

    assert first_obstacle(spec) is None
    assert read_definition(xml).domain.pci_addresses == (CARD, "0000:3b:00.1", "0000:3b:00.2")
    assert ET.fromstring(xml).find("cpu/maxphysaddr").attrib == {"mode": "passthrough"}
    assert "maxphysaddr" not in domain_xml(EMPTY, HOST, FILES, [])
    assert "maxphysaddr" not in domain_xml(spec, replace(HOST, libvirt_version=8_000_000), FILES, [])


def test_other_devices_in_the_slot_stay_with_the_host(bus):
    add_device(bus, CARD, GPU, "amdgpu", group=1)
    add_device(bus, "0000:3b:00.1", AUDIO, "snd_hda_intel", group=2)
    add_device(bus, "0000:3b:00.3", USB, "xhci_hcd", group=3)
    add_device(bus, "0000:3b:00.4", GPU, group=4)

    assert functions_of(CARD) == [CARD, "0000:3b:00.1"]


def test_card_needs_an_iommu(bus):
    add_device(bus, CARD, GPU, "vfio-pci")
    assert first_obstacle(with_cards(CARD)).reason == "gpu_without_iommu"


def test_group_may_hold_only_devices_that_the_guest_gets_or_the_host_does_not_use(bus):
    add_device(bus, CARD, GPU, "nvidia", group=1)
    add_device(bus, "0000:3c:00.0", GPU, "nvidia", group=1)
    add_device(bus, "0000:3d:00.0", NIC, "vfio-pci", group=1)

    obstacle = first_obstacle(with_cards(CARD))

    assert obstacle.reason == "gpu_group_shared"
    assert obstacle.problem.endswith("devices of the host: 0000:3c:00.0 (nvidia)")
    assert first_obstacle(with_cards(CARD, "0000:3c:00.0")) is None


def test_card_that_is_bound_to_vfio_since_the_last_sample_is_free(bus):
    add_device(bus, CARD, GPU, "vfio-pci", group=1)
    assert first_obstacle(with_cards(CARD, holder=CardHolder.PROCESS)) is None


def test_driver_refuses_a_held_card_because_a_pinned_create_has_no_preflight(bus, host_packages):
    add_device(bus, CARD, GPU, "nvidia", group=1)
    load_binding(host_packages)
    driver = open_driver(TEST_DRIVER, bus)

    with pytest.raises(HypervisorError, match=f"GPU {CARD} is held by a host process; end the process"):
        driver.create(with_cards(CARD, holder=CardHolder.PROCESS))
