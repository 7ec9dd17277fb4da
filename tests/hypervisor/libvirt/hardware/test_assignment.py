"""A guest's hardware in its definition, and compared with a stand-in for the host."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from uuid import uuid4
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.hardware_rules import hardware_on_arrival, require_assignable
from fleet.hypervisor.libvirt.hardware.check import core_problems, device_problems, page_problems
from fleet.hypervisor.libvirt.hardware.confinement import Confinement, shared_cpus_of
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml, read_definition
from fleet.hypervisor.libvirt.xml.hardware import ALL_CPUS, NO_GPUS, SharedCpus, with_hardware
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment, DeviceGroup, PciDevice
from fleet.storage.volume import Volume
from tests.hypervisor.libvirt_driver import TEST_DRIVER, load_binding, open_driver
from tests.hypervisor.single_guest import EMPTY
from tests.support.hosts.sysfs_tree import SysfsTree

HOST = Host(version="", domain_type="kvm", arch="x86_64", machine="q35", max_vcpus=8, libvirt_version=9_000_000)
FILES = GuestFiles(
    disks=(DefinedDisk(volume=Volume.of_file(Path("/g/disk.raw"))),),
    seed=Path("/g/seed.iso"),
    console=Path("/g/console.log"),
)
ADDRESS = "0000:3b:00.0"
CORES = Assignment(cell=1, cores=((4, 12), (5, 13)))
PAGES = Assignment(cell=1, page_size_mb=2)
DEVICE = Assignment(groups=(DeviceGroup("nvme", (PciDevice(ADDRESS, "144d:a808"),)),))


@pytest.fixture
def tree(tmp_path, monkeypatch):
    monkeypatch.setattr("fleet.sysfs.ROOT", tmp_path)
    return SysfsTree(tmp_path)


def xml_of(hardware: Assignment, shared: SharedCpus = ALL_CPUS) -> str:
    return domain_xml(replace(EMPTY, cpus=3, hardware=hardware), HOST, FILES, [], shared)


def test_sibling_vcpus_run_on_sibling_threads():
    domain = ET.fromstring(xml_of(CORES, SharedCpus("0")))

    assert [pin.get("cpuset") for pin in domain.iterfind("cputune/vcpupin")] == ["4", "12", "5", "13"]
    assert domain.find("cputune/emulatorpin").get("cpuset") == "4-5,12-13"
    assert domain.find("cpu/topology").attrib == {"sockets": "1", "cores": "2", "threads": "2"}
    assert (domain.findtext("vcpu"), domain.find("vcpu").get("current"), domain.find("vcpus")) == ("4", "3", None)
    assert domain.find("numatune/memory").attrib == {"mode": "preferred", "nodeset": "1"}


@pytest.mark.parametrize("hardware", [CORES, PAGES, DEVICE])
def test_hardware_locks_the_memory_and_leaves_no_trace_when_it_goes(hardware):
    xml = xml_of(hardware)
    domain = read_definition(xml).domain
    assert (domain.hardware, domain.free_page_reporting, "nosharepages" in xml) == (hardware, False, True)

    without = with_hardware(xml, NO_HARDWARE, NO_GPUS, ALL_CPUS)

    assert read_definition(without) == read_definition(xml_of(NO_HARDWARE))
    assert [tag for tag in ("topology", "numatune", "hugepages", "nosharepages") if tag in without] == []


def test_operators_own_pins_stay_on_a_node_without_dedicated_cores():
    xml = xml_of(NO_HARDWARE).replace("<vcpu>", '<vcpu cpuset="3">')
    assert with_hardware(xml, NO_HARDWARE, NO_GPUS, ALL_CPUS) == xml


@pytest.mark.parametrize(
    ("parts", "allowed"),
    [
        ("<vcpu>1</vcpu><cputune><vcpupin cpuset='1'/></cputune>", ""),
        ("<vcpu>1</vcpu><cputune><vcpupin cpuset='1'/><emulatorpin cpuset='2'/></cputune>", "1-2"),
        ("<vcpu>2</vcpu><cputune><vcpupin cpuset='1'/><emulatorpin cpuset='2'/></cputune>", ""),
        ("<iothreads>1</iothreads><cputune><vcpupin cpuset='1'/><emulatorpin cpuset='2'/></cputune>", ""),
        ("<vcpu cpuset='0-1'>2</vcpu><cputune><vcpupin cpuset='5'/></cputune>", "0-1,5"),
    ],
)
def test_allowed_cpus_cover_every_thread_of_a_foreign_domain(parts, allowed):
    assert read_definition(f"<domain>{parts}</domain>").domain.allowed_cpus == allowed


@pytest.mark.parametrize(
    ("reserved", "cpus", "mode"),
    [
        ((), "4-7,12-15", "preferred"),
        ((4, 12), "5-7,13-15", "preferred"),
        ((4, 5, 6, 7, 12, 13, 14, 15), "0-3,8-11", "restrictive"),
    ],
)
def test_guest_with_huge_pages_prefers_the_shared_cpus_of_its_cell(tree, reserved, cpus, mode):
    domain = ET.fromstring(xml_of(PAGES, shared_cpus_of(frozenset(reserved), cell=1)))
    assert (domain.find("vcpu").get("cpuset"), domain.find("numatune/memory").get("mode")) == (cpus, mode)


@pytest.mark.parametrize(
    ("core", "problems"),
    [
        ((4, 12), []),
        ((4, 20), ["the host has no online CPU 20"]),
        ((4, 5), ["CPUs 4-5 no longer form the same cores"]),
        ((0, 8), ["CPUs 0,8 are no longer in cell 1"]),
    ],
)
def test_cores_must_be_as_they_were(tree, core, problems):
    assert list(core_problems(Assignment(cell=1, cores=(core,)), [])) == problems


def test_only_free_pages_of_the_cell_count(tree):
    tree.pages(0, 2, 100)
    tree.pages(1, 2, 10, used=2)
    assert list(page_problems(PAGES, 16)) == []
    assert list(page_problems(PAGES, 18)) == ["cell 1 has 8 free huge pages of 2 MiB, and the guest needs 9"]


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda tree: tree.unplug(ADDRESS), "is not on the host's PCI bus"),
        (lambda tree: tree.device(ADDRESS, "8086:1572"), "8086:1572, not 144d:a808"),
        (lambda tree: tree.mount(tree.nvme_disk(ADDRESS)), "nvme0n1p1 is mounted at /"),
        (lambda tree: tree.device("0000:3c:00.0", driver="ahci", group=1), "0000:3c:00.0 (ahci)"),
    ],
)
def test_device_must_be_the_same_and_free(tree, change, problem):
    tree.device(ADDRESS, driver="nvme", group=1)
    assert list(device_problems(DEVICE, ())) == []

    change(tree)

    [found] = device_problems(DEVICE, ())
    assert problem in found


@pytest.mark.parametrize(
    ("old", "new"),
    [(CORES, Assignment(cell=0, cores=((0,), (1,), (2,)))), (PAGES, NO_HARDWARE), (DEVICE, NO_HARDWARE)],
)
def test_guest_with_live_or_saved_state_needs_hardware_of_the_same_kind(old, new):
    domain = read_definition(xml_of(old)).domain
    with pytest.raises(HypervisorError):
        hardware_on_arrival(domain, MigrationSpec(EMPTY.uuid, MigrationEndpoint(uri=""), hardware=new), is_saved=False)
    with pytest.raises(HypervisorError):
        require_assignable(domain, replace(EMPTY, cpus=3, hardware=new), has_process=False, is_saved=True)


def test_strict_binding_is_seen_and_ends_with_the_next_definition():
    xml = xml_of(CORES).replace("preferred", "strict")

    assert read_definition(xml).domain.is_bound_to_cell
    assert not read_definition(with_hardware(xml, CORES, NO_GPUS, ALL_CPUS)).domain.is_bound_to_cell


def test_restricted_guest_gets_all_cells_once_it_runs(tree, host_packages, request, monkeypatch):
    lib = load_binding(host_packages)
    monkeypatch.setattr(Confinement, "_has_job", lambda *_: False)  # libvirt's test driver has no jobs
    monkeypatch.setattr(Confinement, "_pin", lambda *_, **__: None)  # other tests share its domains
    driver = open_driver(TEST_DRIVER, tree.root)
    spec = replace(EMPTY, uuid=str(uuid4()), starts=False)
    driver.create(spec)
    request.addfinalizer(lambda: driver.delete(spec.uuid))
    connection = lib.open(TEST_DRIVER)
    xml = connection.lookupByUUIDString(spec.uuid).XMLDesc(0)
    domain = connection.defineXML(with_hardware(xml, PAGES, NO_GPUS, SharedCpus("0", are_remote=True)))

    def cells_after_a_round(scope: int) -> str:
        open_driver(TEST_DRIVER, tree.root).confine_guests()  # a new driver depends on no event
        return domain.numaParameters(scope)["numa_nodeset"]

    domain.create()
    domain.suspend()
    assert cells_after_a_round(lib.VIR_DOMAIN_AFFECT_LIVE) == "1"
    domain.resume()
    assert cells_after_a_round(lib.VIR_DOMAIN_AFFECT_LIVE) == "0-1"
    assert cells_after_a_round(lib.VIR_DOMAIN_AFFECT_CONFIG) == "1"


def test_older_gpu_guest_leaves_ksm_at_its_next_start_and_refuses_another_card(tree, host_packages, request):
    tree.device(ADDRESS, "10de:20b0")
    connection = load_binding(host_packages).open(TEST_DRIVER)
    driver = open_driver(TEST_DRIVER, tree.root)
    spec = replace(EMPTY, gpu_uuids=("a",), gpu_addresses={"a": ADDRESS}, starts=False)
    driver.create(spec)
    request.addfinalizer(lambda: driver.delete(spec.uuid))
    domain = connection.lookupByUUIDString(spec.uuid)
    connection.defineXML(domain.XMLDesc(0).replace("<nosharepages/>", ""))

    driver.start(spec.uuid)

    assert "nosharepages" in domain.XMLDesc(0)
    driver.stop(spec.uuid, force=True)
    tree.device(ADDRESS, "8086:1572")
    driver.assign(spec)
    with pytest.raises(HypervisorError, match="8086:1572, not 10de:20b0") as caught:
        driver.start(spec.uuid)
    assert caught.value.fault is Fault.DEVICE_MISSING
