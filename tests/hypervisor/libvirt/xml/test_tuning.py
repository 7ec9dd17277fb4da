"""What a start adds to a stored definition."""

from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt import host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, moved_definition
from fleet.hypervisor.libvirt.xml.tuning import tuned_xml, untuned_xml
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.networks.network import parse_networks
from fleet.storage.pool import QemuUser
from fleet.storage.volume import Volume
from tests.hypervisor.single_guest import EMPTY

HOST = host.Host(version="", domain_type="kvm", arch="x86_64", machine="q35", max_vcpus=64, qemu_user=QemuUser(1, 1))
NETWORKS = parse_networks("lan=bridge:br0,nat=libvirt:default,out=user")
DIRECT = DefinedDisk(volume=Volume.of_file(Path("/disk.raw")))
BUFFERED = DefinedDisk(name="data", target="vdc", volume=Volume.of_file(Path("/data.raw"), direct_io=False))
FILES = GuestFiles(disks=(DIRECT, BUFFERED), seed=Path("/seed"), console=Path("/log"))


def stored(cpus=2):
    spec = replace(EMPTY, cpus=cpus, networks=("lan", "nat", "out"), request={"max_cpus": 32})
    return domain_xml(spec, HOST, FILES, NETWORKS)


def values(xml, device, name):
    return [driver.get(name) for driver in ET.fromstring(xml).iterfind(f"devices/{device}/driver")]


def test_only_direct_disks_get_native_io():
    live = tuned_xml(stored(), replace(HOST, has_safe_io_thread=True), native_io=True)

    assert values(live, "disk", "iothread") == ["1", "1", None]
    assert values(live, "disk", "io") == ["native", None, None]
    assert "iothread=" not in tuned_xml(stored(), HOST, native_io=True)
    assert "native" not in tuned_xml(stored(), HOST, native_io=False)
    assert values(untuned_xml(live), "disk", "iothread") == values(stored(), "disk", "iothread") == [None] * 3


@pytest.mark.parametrize(("used", "has_room"), [(30_720, True), (32_768, False)])
def test_native_io_leaves_half_of_the_kernels_events(tmp_path, monkeypatch, used, has_room):
    monkeypatch.setattr(host, "AIO_FOLDER", tmp_path)
    (tmp_path / "aio-nr").write_text(f"{used}\n")
    (tmp_path / "aio-max-nr").write_text("65536\n")

    assert host.has_room_for_native_io() is has_room


@pytest.mark.parametrize(("cpus", "queues"), [(1, []), (3, ["3", "3"]), (32, ["8", "8"])])
def test_tap_has_a_queue_for_each_vcpu(cpus, queues):
    assert values(tuned_xml(stored(cpus), HOST, native_io=True), "interface", "queues") == queues


def test_only_a_stopped_guest_can_trade_its_queues_for_a_user_network():
    there = {network.name: ("user", "") for network in NETWORKS}

    assert "bridge" not in moved_definition(stored(), {}, NETWORKS, there)
    with pytest.raises(HypervisorError, match="stop the guest"):
        moved_definition(tuned_xml(stored(), HOST, native_io=True), {}, NETWORKS, there)


@pytest.mark.parametrize("machine", ["q35", pytest.param("", id="without an I/O thread")])
def test_start_limits_an_interface_that_was_added(machine):
    spec = replace(EMPTY, request={"network_rate_mb": 1})
    xml = domain_xml(spec, replace(HOST, machine=machine), FILES, NETWORKS[:1])

    live = tuned_xml(xml.replace("</devices>", "<interface type='bridge'/></devices>"), HOST, native_io=False)

    assert len(ET.fromstring(live).findall("devices/interface/bandwidth/outbound[@average='1048']")) == 2
