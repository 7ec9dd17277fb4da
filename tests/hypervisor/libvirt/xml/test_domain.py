"""Definitions of guests."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk, disk_element, disks_in, set_volume, with_disk_names
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, metadata_in, read_definition, with_record
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.networks.interfaces import version_1_macs
from fleet.model.networks.network import parse_networks
from fleet.storage.volume import Volume

SPEC = DomainSpec(
    uuid="8d1c7b1e-0000-4000-8000-000000000001", name='<b>&"web', cpus=2, memory_mb=512, disk_gb=10, namespace="team"
)
HOST = Host(version="", domain_type="kvm", arch="x86_64", machine="pc-q35-7.2", max_vcpus=8)
FOLDER = Path("/var/lib/sf/instances/1")
BASE = Path("/var/lib/sf/blobs/ab.qcow2")
DISK = DefinedDisk(volume=Volume.of_file(FOLDER / "disk.qcow2", base=BASE))
FILES = GuestFiles(disks=(DISK,), seed=FOLDER / "seed.iso", console=FOLDER / "console.log")
NETWORKS = parse_networks("lan=bridge:br0,nat=libvirt:default,out=user:127.0.0.2")


def element(spec: DomainSpec = SPEC, files: GuestFiles = FILES) -> ET.Element:
    return ET.fromstring(domain_xml(spec, HOST, files, NETWORKS))


def test_disk_names_backing_file_and_format() -> None:
    disk, seed = element().findall("devices/disk")

    # AppArmor's helper reads only disks of type file with known extensions.
    assert (disk.get("type"), disk.find("source").attrib) == ("file", {"file": DISK.volume.location})  # type: ignore[union-attr]
    assert disk.find("driver").attrib == {"name": "qemu", "type": "qcow2", "cache": "none", "discard": "unmap"}  # type: ignore[union-attr]
    assert disk.find("backingStore/source").get("file") == str(BASE)  # type: ignore[union-attr]
    assert disk.find("backingStore/format").get("type") == "qcow2"  # type: ignore[union-attr]
    assert disk.find("backingStore/backingStore") is not None
    assert seed.find("readonly") is not None


def test_kernel_boots_with_its_initramfs_and_prints_to_console() -> None:
    files = replace(
        FILES, disks=(DefinedDisk(volume=Volume.of_file(FOLDER / "disk.raw")),), kernel=Path("/k"), initrd=Path("/i")
    )

    system = element(files=files).find("os")

    assert system is not None
    assert (system.findtext("kernel"), system.findtext("initrd")) == ("/k", "/i")
    assert "console=ttyS0" in system.findtext("cmdline", "")
    assert read_definition(domain_xml(SPEC, HOST, files, [])).files == {
        FOLDER / "disk.raw", files.seed, Path("/k"), Path("/i")
    }  # fmt: skip


@pytest.mark.parametrize(("domain_type", "skips_them"), [("kvm", False), ("qemu", True)])
def test_only_an_emulated_kernel_skips_the_self_tests_of_its_ciphers(domain_type: str, skips_them: bool) -> None:
    xml = domain_xml(SPEC, replace(HOST, domain_type=domain_type), replace(FILES, kernel=Path("/k")), NETWORKS)

    assert ("cryptomgr.notests" in ET.fromstring(xml).findtext("os/cmdline", "")) is skips_them


def test_guest_has_the_screen_that_grub_needs_but_nobody_can_connect_to_it() -> None:
    assert [model.get("type") for model in element().findall("devices/video/model")] == ["vga"]
    assert element().find("devices/graphics") is None


def test_machine_type_is_versioned_and_kept() -> None:
    for spec, expected in ((SPEC, "pc-q35-7.2"), (replace(SPEC, machine="pc-q35-6.2"), "pc-q35-6.2")):
        assert read_definition(domain_xml(spec, HOST, FILES, [])).machine == expected


@pytest.mark.parametrize(
    ("model", "expected"),
    [
        ("host-model", {"mode": "host-model"}),
        ("common", {"mode": "host-model"}),
        ("host-passthrough", {"mode": "host-passthrough", "migratable": "on"}),
        ("Skylake-Server", {"mode": "custom", "match": "exact"}),
    ],
)
def test_cpu_model_can_be_migrated(model: str, expected: dict[str, str]) -> None:
    cpu = element(replace(SPEC, cpu_model=model)).find("cpu")

    assert cpu is not None
    assert cpu.attrib == expected
    assert cpu.findtext("model") == (model if expected["mode"] == "custom" else None)


def test_guest_returns_memory_and_reports_its_use() -> None:
    balloon = element().find("devices/memballoon")

    assert balloon is not None
    assert balloon.get("freePageReporting") == "on"
    assert balloon.find("stats").get("period") == "10"  # type: ignore[union-attr]


def test_whole_gpus_are_passed_by_their_addresses() -> None:
    spec = replace(SPEC, gpu_uuids=("GPU-1",), gpu_addresses={"GPU-1": "0000:3b:00.1"})

    [device] = element(spec).findall("devices/hostdev")

    assert device.attrib == {"mode": "subsystem", "type": "pci", "managed": "yes"}
    assert device.find("source/address").attrib == {  # type: ignore[union-attr]
        "domain": "0x0000", "bus": "0x3b", "slot": "0x00", "function": "0x1"
    }  # fmt: skip
    assert read_definition(domain_xml(spec, HOST, FILES, [])).domain.gpu_uuids == ("GPU-1",)


def test_interfaces_have_addresses_of_instance() -> None:
    known = read_definition(domain_xml(replace(SPEC, networks=("lan", "nat", "out")), HOST, FILES, NETWORKS))

    assert known.networks == tuple(
        (kind, version_1_macs(SPEC.uuid, 3)[index]) for index, kind in enumerate(("bridge", "network", "user"))
    )
    assert known.forwarded_from == "127.0.0.2"


def test_console_log_survives_restart() -> None:
    log = element().find("devices/serial[@type='pty']/log")

    assert log is not None
    assert log.attrib == {"file": str(FILES.console), "append": "on"}


def test_definition_identifies_domain_owner() -> None:
    text = domain_xml(SPEC, HOST, FILES, NETWORKS)
    known = read_definition(text).domain
    copy = read_definition(text.replace(f"<uuid>{SPEC.uuid}", "<uuid>8d1c7b1e-0000-4000-8000-000000000002")).domain
    foreign = read_definition("<domain><name>db</name><vcpu>3</vcpu><memory>2048</memory></domain>").domain

    assert (known.owned, known.name, known.vcpus, known.memory_mb, known.disk_gb) == (True, SPEC.name, 2, 512, 10)
    assert known.free_page_reporting
    assert not copy.owned
    assert (foreign.owned, foreign.name, foreign.vcpus, foreign.memory_mb) == (False, "db", 3, 2)
    assert not foreign.free_page_reporting


def test_volume_of_any_kind_is_read_back_as_it_was_written() -> None:
    source = '<source protocol="nbd" name="pool/disk"><host name="server" /></source>'
    remote = Volume(location="pool/disk", format="raw", network_source=source)
    domain = ET.fromstring("<domain><devices/></domain>")
    element = disk_element(DISK)
    domain[0].append(element)

    for volume, disk_type in ((remote, "network"), (DISK.volume, "file")):
        set_volume(element, volume)
        assert (disks_in(domain), element.get("type")) == ((DefinedDisk(volume=volume),), disk_type)


def test_messages_of_libvirt_get_the_names_of_disks() -> None:
    logs = DefinedDisk(name="logs", target="vdd", volume=Mock())

    assert (
        with_disk_names("migration of disk vdd failed: disk full", [logs]) == "migration of disk logs failed: disk full"
    )


def test_basic_filters_are_kept_beside_the_request() -> None:
    xml = domain_xml(replace(SPEC, request={"basic_filters": [0]}), HOST, FILES, NETWORKS)

    assert "basic_filters" not in json.loads(metadata_in(xml)["request"])
    assert read_definition(xml).domain.request["basic_filters"] == [0]
    assert "basic_filters" not in with_record(metadata_in(xml), SPEC.record)
