"""Dedicated and shared CPUs on real QEMU, read from the kernel."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from uuid import uuid4

import pytest

from fleet import sysfs
from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.disks.reader import start_reader
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.hardware.cpu_list import parse_cpu_list
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment, DeviceGroup, PciDevice
from fleet.model.instances.sizes import Size
from fleet.model.operations.progress import never, no_progress
from fleet.sysfs.files import text_of
from tests.hypervisor.libvirt_driver import open_driver
from tests.hypervisor.libvirt_rig import hosts, uris  # noqa: F401 - fixtures
from tests.servers import wait_until
from tests.support.hosts.sysfs_tree import SysfsTree

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(not os.sched_getaffinity(0) >= {0, 1}, reason="it needs CPUs 0 and 1"),
]

CORE_0 = Assignment(cell=0, cores=((0,),))
CORE_1 = Assignment(cell=0, cores=((1,),))


@pytest.fixture
def node(uris, tmp_path, monkeypatch):  # noqa: F811 - a fixture
    """Return a function that starts a node's driver with a dedicated set. Both hosts seem to have CPUs 0 and 1."""
    monkeypatch.setattr(sysfs, "ROOT", SysfsTree(tmp_path / "root", {0: [(0,), (1,)]}).root)

    def start(name: str = "n1", dedicated: str = ""):
        driver = open_driver(uris[name], tmp_path / name, migration_uri=uris[name])
        return replace(driver, dedicated_cpus=parse_cpu_list(dedicated))

    return start


def a_guest(**changes) -> DomainSpec:
    return replace(DomainSpec(uuid=str(uuid4()), name="db", cpus=1, memory_mb=16, disk_gb=1), **changes)


def qemu_of(uuid: str) -> Path:
    [qemu] = [path for path in Path("/proc").glob("[0-9]*") if f"-uuid\0{uuid}" in text_of(path / "cmdline")]
    return qemu


def cpu_lists(uuid: str) -> set[str]:
    """Return the `Cpus_allowed_list` of each thread of a domain's QEMU."""
    lines = [line for status in qemu_of(uuid).glob("task/*/status") for line in text_of(status).splitlines()]
    return {line.split()[1] for line in lines if line.startswith("Cpus_allowed_list")}


def stored_xml(driver, guest: DomainSpec) -> str:
    lib = import_libvirt()[0]
    return lib.open(driver.uri).lookupByUUIDString(guest.uuid).XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE)


def move(source, destination, guest: DomainSpec, **options) -> None:
    destination.receive(guest)
    source.migrate(MigrationSpec(guest.uuid, destination.abilities().landing, **options))


def test_ordinary_guest_follows_the_dedicated_set_through_its_life(node):
    guest = a_guest(request={"max_cpus": 2})
    node().create(guest)

    driver = node(dedicated="1")
    driver.confine_guests()
    assert "<emulatorpin cpuset='0'/>" in stored_xml(driver, guest)
    driver.resize(guest.uuid, Size(2, 16, 1))
    assert cpu_lists(guest.uuid) == {"0"}
    assert [(domain.vcpus, domain.allowed_cpus) for domain in driver.domains()] == [(2, "0")]

    driver.save(guest.uuid, no_progress, never)
    node(dedicated="0").start(guest.uuid)
    assert cpu_lists(guest.uuid) == {"1"}

    driver = node()
    driver.confine_guests()
    assert cpu_lists(guest.uuid) == {"0-1"}


def test_guest_starts_although_its_stored_cpus_are_gone(node):
    guest = a_guest(starts=False)
    SysfsTree(sysfs.ROOT, {0: [(0,), (900,)]})
    node(dedicated="0").create(guest)
    assert "cpuset='900'" in stored_xml(node(), guest)
    SysfsTree(sysfs.ROOT, {0: [(0,), (1,)]})

    node().start(guest.uuid)

    assert "cpuset" not in stored_xml(node(), guest)


def test_held_core_outside_the_set_stays_with_its_guest(node):
    driver = node()
    ordinary = a_guest()
    dedicated = a_guest(hardware=CORE_1)
    driver.create(ordinary)
    driver.create(dedicated)
    assert (cpu_lists(ordinary.uuid), cpu_lists(dedicated.uuid)) == ({"0"}, {"1"})
    with pytest.raises(HypervisorError, match="another guest runs on CPUs 1"):
        driver.create(a_guest(hardware=CORE_1))

    driver.save(dedicated.uuid, no_progress, never)
    SysfsTree(sysfs.ROOT, {0: [(0,)]})
    with pytest.raises(HypervisorError, match="no online CPU 1") as caught:
        driver.start(dedicated.uuid)
    assert caught.value.fault is Fault.HARDWARE_CHANGED
    SysfsTree(sysfs.ROOT, {0: [(0,), (1,)]})
    driver.assign(replace(dedicated, hardware=CORE_0))
    driver.start(dedicated.uuid)
    assert (cpu_lists(ordinary.uuid), cpu_lists(dedicated.uuid)) == ({"1"}, {"0"})

    driver.delete(dedicated.uuid)
    assert cpu_lists(ordinary.uuid) == {"0-1"}


def test_guest_with_a_spare_thread_has_the_size_that_it_asked_for(node):
    SysfsTree(sysfs.ROOT, {0: [(0, 1)]})
    source = node()
    driver = node("n2")
    guest = a_guest(hardware=Assignment(cell=0, cores=((0, 1),)))
    source.create(guest)
    move(source, driver, guest, hardware=guest.hardware)
    assert cpu_lists(guest.uuid) == {"0", "0-1"}
    assert driver.sizes(guest.uuid) == (Size(1, 16, 1), Size(1, 16, 1))
    driver.stop(guest.uuid, force=True)

    driver.resize(guest.uuid, Size(1, 16, 2))

    assert [(domain.vcpus, domain.hardware) for domain in driver.domains()] == [(1, guest.hardware)]
    assert "cores='1' threads='2'" in stored_xml(driver, guest)
    driver.assign(replace(guest, cpus=3, hardware=NO_HARDWARE))
    driver.start(guest.uuid)
    assert driver.sizes(guest.uuid).current == Size(3, 16, 2)


@pytest.mark.parametrize(("here", "there", "cpus"), [(CORE_1, CORE_0, "0"), (NO_HARDWARE, NO_HARDWARE, "1")])
def test_live_migration_rewrites_both_definitions(node, here, there, cpus):
    guest = a_guest(hardware=here)
    node().create(guest)
    source = node(dedicated="1")
    source.confine_guests()
    destination = node("n2", dedicated="0")

    move(source, destination, guest, hardware=there)

    assert cpu_lists(guest.uuid) == {cpus}
    destination.stop(guest.uuid, force=True)
    assert [(domain.hardware, domain.allowed_cpus) for domain in destination.domains()] == [(there, cpus)]


def memory_policies(uuid: str) -> set[str]:
    return {line.split()[1] for line in (qemu_of(uuid) / "numa_maps").read_text().splitlines()} - {"default"}


@pytest.mark.skipif(not Path("/proc/self/numa_maps").exists(), reason="it needs a kernel with NUMA")
@pytest.mark.parametrize("way", ["start", "wake", "migrate"])
def test_guest_that_is_bound_to_its_cell_only_prefers_it_in_its_next_process(node, way):
    driver = node()
    guest = a_guest(hardware=CORE_1, starts=False)
    driver.create(guest)
    bound = stored_xml(driver, guest).replace("mode='preferred'", "mode='strict'")
    import_libvirt()[0].open(driver.uri).defineXML(bound).create()
    assert memory_policies(guest.uuid) == {"bind:0"}

    if way == "migrate":
        move(driver, node("n2"), guest, hardware=CORE_0)
    elif way == "wake":
        driver.save(guest.uuid, no_progress, never)
        driver.start(guest.uuid)
    else:
        driver.stop(guest.uuid, force=True)
        driver.start(guest.uuid)

    assert memory_policies(guest.uuid) <= {"prefer:0", "prefer"}  # QEMU 8 shows `prefer (many):0`
    assert "prefer:0" in memory_policies(guest.uuid)


def test_guest_with_a_long_job_is_pinned_after_it(node, tmp_path):
    guest = a_guest()
    node().create(guest)
    driver = node(dedicated="1")
    domain = import_libvirt()[0].open(driver.uri).lookupByUUIDString(guest.uuid)
    with TemporaryDirectory() as folder:  # the path of a socket must be short
        domain.backupBegin(
            f"<domainbackup mode='pull'><server transport='unix' socket='{folder}/nbd'/><disks>"
            f"<disk name='vda' type='file'><scratch file='{tmp_path}/scratch'/></disk></disks></domainbackup>",
            None,
        )
        driver.confine_guests()
        assert cpu_lists(guest.uuid) != {"0"}
        domain.abortJob()
        wait_until(lambda: domain.jobInfo()[0] == 0, seconds=60, what="the backup ends")

    driver.confine_guests()

    assert cpu_lists(guest.uuid) == {"0"}


def test_stopped_guest_moves_without_hardware_that_its_host_has_lost(node):
    nvme = DeviceGroup("nvme", (PciDevice("00fe:3b:00.0", "144d:a808"),))
    hardware = Assignment(cell=7, cores=((900, 901),), page_size_mb=2, groups=(nvme,))
    guest = a_guest(hardware=hardware, starts=False, gpu_uuids=("a",), gpu_addresses={"a": "00fe:3c:00.0"})
    source = node()
    destination = node("n2")
    source.create(guest)
    before = stored_xml(source, guest)
    with pytest.raises(HypervisorError, match=r"nvme 00fe:3b:00\.0 is not on the host's PCI bus") as caught:
        source.start(guest.uuid)
    assert caught.value.fault is Fault.DEVICE_MISSING
    with pytest.raises(HypervisorError):  # the destination has no files for it
        source.migrate(MigrationSpec(guest.uuid, destination.abilities().landing, running=False))
    assert stored_xml(source, guest) == before

    move(source, destination, guest, running=False)
    destination.stop(guest.uuid, force=True)

    assert [(domain.hardware, domain.has_devices) for domain in destination.domains()] == [(NO_HARDWARE, False)]
    destination.assign(replace(guest, gpu_uuids=("b",), gpu_addresses={"b": "00fe:3d:00.0"}))
    [domain] = destination.domains()
    assert (domain.hardware, domain.gpu_uuids) == (hardware, ("b",))
    assert domain.pci_addresses == ("00fe:3d:00.0", "00fe:3b:00.0")


def test_reader_of_a_disk_stays_off_the_dedicated_set(node, monkeypatch):
    def start_and_look(*arguments, **options):
        reader = start_reader(*arguments, **options)
        seen.append(cpu_lists(reader.UUIDString()))
        return reader

    seen = []
    monkeypatch.setattr("fleet.hypervisor.libvirt.disks.reader.start_reader", start_and_look)
    driver = node(dedicated="1")
    guest = a_guest(starts=False)
    driver.create(guest)

    driver.copy_disk(guest.uuid, a_guest(), no_progress, never)

    assert seen == [{"0"}]
