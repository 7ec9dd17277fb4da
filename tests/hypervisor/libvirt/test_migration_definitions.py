"""What a definition keeps and changes when its guest or a disk moves, as QEMU shows it."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.contract import DiskMoveSpec, MigrationSpec
from fleet.hypervisor.libvirt import creation, host
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.xml.domain import domain_xml
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.directory import volumes
from tests.hypervisor import host_pair
from tests.hypervisor.libvirt_driver import marked_pool, move_root, open_driver
from tests.hypervisor.single_guest import EMPTY, UUID

pytestmark = pytest.mark.system

nodes = host_pair.nodes


@pytest.fixture
def pair(nodes, tmp_path, monkeypatch):
    monkeypatch.setattr(host, "AIO_FOLDER", tmp_path)  # other tests use the kernel's events too
    (tmp_path / "aio-nr").write_text("0")
    (tmp_path / "aio-max-nr").write_text("2")
    monkeypatch.setattr(host, "IO_THREAD_SINCE_QEMU", 0)  # these tests take no snapshot
    made = []
    for node in nodes:
        uri = node.host.uri
        driver = open_driver(uri, node.folder, migration_uri=uri, bulk=marked_pool(node.folder / "bulk"))
        made.append(replace(node, driver=driver))
    return made


def command_line(node):
    return Path(f"/proc/{node.host.pids()['qemu-system-x86']}/cmdline").read_text()


def thread_of(node, disk):
    libvirt, qemu = import_libvirt()
    question = {"execute": "qom-get", "arguments": {"path": f"/machine/peripheral/{disk}", "property": "iothread"}}
    domain = libvirt.open(node.host.uri).lookupByUUIDString(UUID)
    return json.loads(qemu.qemuMonitorCommand(domain, json.dumps(question), 0))["return"]


@pytest.mark.parametrize("is_old", [pytest.param(True, marks=pytest.mark.soak), False])
def test_running_guest_takes_a_disk_moves_it_and_migrates(pair, monkeypatch, is_old):
    a, b = pair
    if is_old:
        monkeypatch.setattr(
            creation, "domain_xml", lambda *parts: domain_xml(*parts).replace("<iothreads>1</iothreads>", "")
        )
    moved = Disk("data", 1, "bulk")
    a.driver.create(EMPTY)

    assert a.driver.add_disk(UUID, Disk("data", 1))
    a.driver.move_disk(DiskMoveSpec(uuid=UUID, disk=moved))
    assert a.driver.settle_disk_move(UUID, "data") == "bulk"
    a.driver.discard_spare(UUID, "data", "default")
    b.driver.receive(replace(EMPTY, data_disks=(moved,)))
    a.driver.migrate(MigrationSpec(UUID, b.endpoint, keeps_io_thread=True))

    assert {thread_of(b, "virtio-disk0"), thread_of(b, "virtio-disk2")} == {"" if is_old else "/objects/iothread1"}
    assert command_line(b).count('"aio":"native"') == (0 if is_old else 2)
    assert b.driver.guest(UUID).io_thread is not is_old
    if not is_old:
        a.driver.delete(UUID, pools=("default", "bulk"))
        a.driver.receive(replace(EMPTY, data_disks=(moved,)))
        b.driver.migrate(MigrationSpec(UUID, a.endpoint))
        assert {thread_of(a, "virtio-disk0"), thread_of(a, "virtio-disk2")} == {""}


def test_cold_move_changes_the_machine_type_only_if_it_succeeds(pair):
    a, b = pair
    a.driver.create(replace(EMPTY, machine="pc-q35-7.2", starts=False))
    spec = MigrationSpec(UUID, b.endpoint, running=False, machine="pc-q35-6.2")

    with pytest.raises(HypervisorError):  # the destination has no files yet
        a.driver.migrate(spec)
    assert a.driver.guest(UUID).machine == "pc-q35-7.2"
    b.driver.receive(EMPTY)
    a.driver.migrate(spec)
    b.driver.stop(UUID, force=True)
    b.driver.start(UUID)

    assert "pc-q35-6.2" in command_line(b)
    assert thread_of(b, "virtio-disk0") == "/objects/iothread1"


@pytest.mark.soak
def test_disk_reaches_pools_without_direct_io(pair, monkeypatch):
    a, b = pair
    monkeypatch.setattr(volumes, "allows_direct_io", lambda path: not path.is_relative_to(b.folder / "guests"))
    a.driver.create(EMPTY)

    a.driver.migrate(MigrationSpec(UUID, b.endpoint, buffered_disks=tuple(b.driver.receive(EMPTY))))
    assert '"direct":true' not in command_line(b)
    move_root(b.driver, UUID, "bulk")
    b.driver.stop(UUID, force=True)
    b.driver.start(UUID)
    assert '"aio":"native"' in command_line(b)

    with pytest.raises(HypervisorError, match="no direct I/O; stop the guest"):
        b.driver.move_disk(DiskMoveSpec(uuid=UUID, disk=Disk(ROOT, 1)))
    b.driver.stop(UUID, force=True)
    move_root(b.driver, UUID, "default")
    b.driver.start(UUID)
    assert '"direct":true' not in command_line(b)
