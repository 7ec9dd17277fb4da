"""Data disks on real QEMU. The pool `bulk` is local, and both hosts share `fast`."""

import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.disks import changes as disk_changes
from fleet.hypervisor.libvirt.disks import data_disks
from fleet.hypervisor.libvirt.xml import domain as domain_xml
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.domains.driver_errors import HypervisorError, StorageOffline
from fleet.model.operations.operation_params import Displacement
from fleet.storage.directory.disk_files import data_path, is_blank
from tests.hypervisor.conftest import LibvirtHost, TinyImage
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID, Node, wait_until_it_serves
from tests.hypervisor.libvirt_driver import load_binding, marked_pool, open_driver, put_tiny
from tests.hypervisor.snapshot_files import copied
from tests.servers import wait_until

pytestmark = pytest.mark.system

LOCAL = Disk("local", 1, "bulk")
SHARED = Disk("shared", 1, "fast")
SPEC = replace(GUEST, data_disks=(LOCAL, SHARED))
NETWORKS = ("n1", "n2", "n3", "n4")  # with these, the ports outnumber the windows for I/O
FAST = frozenset({"fast"})
MIB = 2**20


@pytest.fixture(scope="module")
def hosts(libvirt_host: LibvirtHost, host_packages: Path) -> Iterator[list[LibvirtHost]]:
    load_binding(host_packages)
    other = LibvirtHost(host_packages, libvirt_host.state.with_name("host-c"))
    yield [libvirt_host, other]
    other.stop()


@pytest.fixture
def nodes(hosts: list[LibvirtHost], hosts_folder: Path, request: pytest.FixtureRequest) -> Iterator[list[Node]]:
    """The parameter says whether they also share the default pool."""
    made = []
    for host in hosts:
        folder = hosts_folder / host.state.name
        driver = open_driver(
            host.uri,
            folder,
            networks=",".join(f"{name}=user" for name in NETWORKS),
            migration_uri=host.uri,
            shared=hosts_folder if getattr(request, "param", False) else None,
            bulk=marked_pool(folder / "bulk"),
            fast=marked_pool(hosts_folder / "fast", "nfs-2"),
        )
        made.append(Node(host, driver, folder))
    yield made
    for node in made:
        node.driver.delete(UUID, keep_disks=True)


def path_of(node: Node, disk: Disk) -> Path:
    return data_path(node.driver.pools[disk.pool].folder / UUID, disk.name)


def domain_on(node: Node):
    return import_libvirt()[0].open(node.host.uri).lookupByUUIDString(UUID)


def qemu_io(node: Node, disk: Disk, command: str) -> None:
    node.host.run(["qemu-io", "-f", "qcow2", "-c", command, path_of(node, disk)])


def in_guest(node: Node, disk: Disk, command: str) -> str:
    """Run a command once the guest has the disk, which it finds in $disk."""
    tag = uuid4().hex[:8]
    wait = f"disk=/dev/disk/by-id/virtio-{disk.name}; until [ -b $disk ]; do sleep 0.1; done"
    port = node.driver.open_serial_port(UUID)

    def answer():
        port.read()
        return re.search(f"{tag}<(.*)>", node.driver.console(UUID, 0, MIB).content.decode(errors="replace"))

    try:
        port.write(f'{wait}; echo {tag}"<$({command})>"\n'.encode())
        wait_until(answer, seconds=SECONDS_MAX, what=command)
        return answer()[1]
    finally:
        port.close()


def move(source: Node, destination: Node, spec, shared_pools=FAST, **options) -> None:
    destination.driver.receive(spec, shared_pools=shared_pools)
    source.driver.migrate(MigrationSpec(UUID, destination.endpoint, shared_pools=shared_pools, **options))


def test_guest_keeps_its_data_through_release_migration_and_growth(nodes: list[Node], tiny_image: TinyImage) -> None:
    a, b = nodes
    put_tiny(tiny_image, b.folder)
    spec = replace(SPEC, memory_mb=128, networks=NETWORKS, boot=put_tiny(tiny_image, a.folder))
    a.driver.create(spec)
    wait_until_it_serves(a.driver)
    added = [Disk(f"twenty-characters-0{number}", 1) for number in range(6)]
    for disk in added:
        assert a.driver.add_disk(UUID, disk)
    spec = replace(spec, data_disks=(LOCAL, SHARED, *added))
    for disk in spec.data_disks:
        in_guest(a, disk, f"echo {disk.name} | dd of=$disk conv=fsync")
    for _ in range(2):
        a.driver.release_disk(UUID, "local")
    [domain] = a.driver.domains()
    assert (domain.data_disks, domain.detached_disks, domain.has_free_port) == (spec.data_disks, ("local",), True)

    move(a, b, spec)
    b.driver.grow_disk(UUID, "shared", 2)

    for disk in spec.data_disks:
        assert in_guest(b, disk, "dd if=$disk bs=4096 count=1 iflag=direct | head -n 1") == disk.name
    assert in_guest(b, SHARED, "blockdev --getsize64 $disk") == str(2048 * MIB)
    for copy in (path_of(b, LOCAL), b.driver.folder / UUID / "disk.raw"):
        assert copy.stat().st_blocks * 512 < 50 * MIB
    assert [a.driver.has_own_copy(UUID, pool) for pool in ("bulk", "fast")] == [True, False]

    b.driver.release_disk(UUID, "local")
    b.driver.delete_disk(UUID, LOCAL)
    assert not path_of(b, LOCAL).parent.exists()
    assert b.driver.domains()[0].data_disks == (Disk("shared", 2, "fast"), *added)


def test_disk_that_is_released_late_is_attached_again(nodes: list[Node], tiny_image: TinyImage, monkeypatch) -> None:
    a, _ = nodes
    a.driver.create(replace(SPEC, boot=put_tiny(tiny_image, a.folder)))
    wait_until_it_serves(a.driver)
    in_guest(a, LOCAL, "echo kept | dd of=$disk conv=fsync")
    hot_plug_events = "/sys/firmware/acpi/interrupts/gpe01"
    in_guest(a, LOCAL, f"echo mask >{hot_plug_events}")
    monkeypatch.setattr(data_disks, "RELEASE_SECONDS", 1)

    for _ in range(2):
        with pytest.raises(HypervisorError, match="did not react"):
            a.driver.release_disk(UUID, "local")
    in_guest(a, LOCAL, f"echo unmask >{hot_plug_events}")
    wait_until(lambda: a.driver.domains()[0].detached_disks, seconds=SECONDS_MAX, what="the release")

    assert a.driver.attach_disks(UUID) == ()
    assert in_guest(a, LOCAL, "head -n 1 $disk") == "kept"

    domain_on(a).suspend()
    assert a.driver.add_disk(UUID, Disk("logs", 1))
    a.driver.grow_disk(UUID, "logs", 2)
    with pytest.raises(HypervisorError, match="paused"):
        a.driver.release_disk(UUID, "local")
    a.driver.resume(UUID)
    assert in_guest(a, Disk("logs", 2), "blockdev --getsize64 $disk") == str(2048 * MIB)


@pytest.mark.parametrize("nodes", [True], indirect=True)
def test_stopped_guest_with_a_shared_root_takes_its_local_disk_along(nodes: list[Node]) -> None:
    a, b = nodes
    a.driver.create(replace(SPEC, starts=False))
    qemu_io(a, LOCAL, "write -P 7 0 1M")
    with pytest.raises(HypervisorError, match="@STORAGE for fast"):
        b.driver.receive(SPEC, shared_pools=frozenset({DEFAULT_POOL}))
    with pytest.raises(HypervisorError, match="do not share"):
        b.driver.receive(SPEC, shared_pools=frozenset(SPEC.pools))
    b.driver.receive(SPEC, shared_pools=FAST | {DEFAULT_POOL})
    qemu_io(b, LOCAL, "write -P 9 0 2M")  # as an outdated copy

    move(a, b, SPEC, FAST | {DEFAULT_POOL}, running=False)

    b.driver.stop(UUID, force=True)
    qemu_io(b, LOCAL, "read -P 7 0 1M")
    qemu_io(b, LOCAL, "read -P 0 1M 1M")


def test_older_guest_without_a_port_gets_the_disk_at_its_next_start(nodes: list[Node]) -> None:
    a, b = nodes
    with patch.object(domain_xml, "add_ports"):
        a.driver.create(GUEST)
    assert a.driver.add_disk(UUID, SHARED)  # libvirt leaves one port free
    assert not a.driver.add_disk(UUID, LOCAL)
    a.driver.grow_disk(UUID, "local", 2)
    assert a.driver.disk_sizes()[UUID]["local"] == 2
    spec = replace(GUEST, data_disks=(SHARED, replace(LOCAL, size_gb=2)))

    move(a, b, spec)
    [domain] = b.driver.domains()
    assert (domain.data_disks, domain.detached_disks, domain.has_free_port) == (spec.data_disks, ("local",), False)

    qemu_io(b, LOCAL, "write 0 512")
    with patch.object(Path, "open", side_effect=PermissionError):
        assert [is_blank(path_of(node, LOCAL)) for node in nodes] == [True, False]
    with pytest.raises(HypervisorError, match="may hold data"):
        move(b, a, spec)
    with pytest.raises(HypervisorError, match="may hold data"):
        b.driver.grow_disk(UUID, "local", 3)
    b.driver.stop(UUID, force=True)
    b.driver.start(UUID)
    assert b.driver.domains()[0].detached_disks == ()


def test_neither_ports_nor_data_disks_move_another_device(nodes: list[Node]) -> None:
    a, _ = nodes

    def addresses(spec) -> list:
        a.driver.create(replace(spec, starts=False, networks=NETWORKS))
        devices = ET.fromstring(domain_on(a).XMLDesc()).findall("devices/*[address]")
        a.driver.delete(UUID, pools=spec.pools)
        others = [device for device in devices if device.find("serial") is None and device.get("type") != "pci"]
        return [(device.tag, device.find("address").attrib) for device in others]

    with patch.object(domain_xml, "add_ports"):
        before = addresses(GUEST)
    assert addresses(GUEST) == addresses(SPEC) == before


@pytest.mark.parametrize("step", ["put_disk", "repeat_list", "detached_disks"])
def test_change_that_was_killed_is_completed_by_its_repeat(nodes: list[Node], step: str) -> None:
    a, _ = nodes
    a.driver.create(GUEST)
    for change in (lambda: a.driver.add_disk(UUID, LOCAL), lambda: a.driver.grow_disk(UUID, "local", 2)):
        with patch.object(disk_changes, step, side_effect=SystemExit), suppress(SystemExit):
            change()
        change()

    [domain] = a.driver.domains()
    assert (domain.data_disks, domain.detached_disks) == ((replace(LOCAL, size_gb=2),), ())
    assert a.driver.disk_sizes()[UUID]["local"] == 2


def test_files_of_an_offline_pool_do_not_count_as_gone(nodes: list[Node]) -> None:
    a, _ = nodes
    a.driver.create(replace(SPEC, starts=False))
    pool = a.folder / "bulk"
    pool.rename(a.folder / "unmounted")
    pool.mkdir()

    for call in (
        lambda: a.driver.start(UUID),
        lambda: a.driver.add_disk(UUID, Disk("logs", 1, "bulk")),
        lambda: a.driver.delete_disk(UUID, LOCAL),
        lambda: a.driver.set_aside(UUID, "old", "bulk"),
        lambda: a.driver.delete(UUID, pools=SPEC.pools),
    ):
        with pytest.raises(StorageOffline):
            call()
    assert (a.driver.domains()[0].disks, a.driver.disk_sizes(), list(pool.iterdir())) == (SPEC.disks, {}, [])

    (a.folder / "unmounted").rename(pool)
    a.driver.delete(UUID, pools=[DEFAULT_POOL, "bulk"])
    assert [path_of(a, disk).exists() for disk in SPEC.data_disks] == [False, True]


def test_only_an_unconfirmed_disk_is_made_anew_or_grown_by_a_create(nodes: list[Node]) -> None:
    a, _ = nodes
    a.driver.create(replace(SPEC, starts=False))
    path_of(a, LOCAL).unlink()
    assert a.driver.disk_sizes()[UUID] == {ROOT: 1, "local": 0, "shared": 1}
    a.driver.delete(UUID, keep_disks=True)
    again = replace(SPEC, reuses_disk=True, data_disks=(LOCAL, replace(SHARED, size_gb=2)))

    with pytest.raises(HypervisorError, match="disk local of web is not in"):
        a.driver.create(again)
    a.driver.create(replace(again, unconfirmed_disks=("local", "shared")))

    assert a.driver.disk_sizes()[UUID] == {ROOT: 1, "local": 1, "shared": 2}


def test_disk_that_is_set_aside_outlasts_a_delete(nodes: list[Node]) -> None:
    a, b = nodes
    a.driver.create(replace(SPEC, starts=False))
    b.driver.set_aside_disks(UUID, [SHARED], "old")
    a.driver.put_back_disks(UUID, [SHARED], "old")
    assert not a.driver.has_own_copy(UUID, "fast")

    kept = b.driver.set_aside_disks(UUID, [SHARED], "old")
    b.driver.delete(UUID, pools=SPEC.pools)

    assert (Path(kept["shared"]).exists(), path_of(b, SHARED).exists()) == (True, False)


def test_only_the_replacement_of_a_disk_is_kept_however_often_an_evacuation_is_undone(nodes: list[Node]) -> None:
    a, b = nodes
    a.driver.create(replace(SPEC, starts=False))
    displacement = Displacement("old", set_aside=(SHARED,), added=())
    original = path_of(b, SHARED).read_bytes()
    assert a.driver.set_aside_replacements(UUID, displacement, "new") == []
    b.driver.set_aside_disks(UUID, [SHARED], "old")
    path_of(b, SHARED).write_bytes(b"written by the evacuated guest")

    for _ in range(2):
        [kept] = a.driver.set_aside_replacements(UUID, displacement, "new")
        a.driver.put_back_disks(UUID, [SHARED], "old")

    assert Path(kept).read_bytes() == b"written by the evacuated guest"
    assert path_of(a, SHARED).read_bytes() == original


@pytest.mark.parametrize("disk", [Disk("logs", 1), LOCAL], ids=lambda disk: disk.pool)
def test_guest_does_not_leave_a_file_that_its_definition_lacks(nodes: list[Node], disk: Disk) -> None:
    a, b = nodes
    spec = replace(GUEST, data_disks=(disk,), starts=False)
    a.driver.create(spec)
    disk_changes.undefine(import_libvirt()[0], domain_on(a), disk.name)

    with pytest.raises(HypervisorError, match=f"data.{disk.name}.qcow2 in pool {disk.pool} would not be copied"):
        move(a, b, spec, frozenset(), running=False, pools=frozenset(spec.pools))

    assert not a.driver.has_own_copy(UUID, disk.pool)


def test_missing_file_of_a_defined_disk_is_not_replaced(nodes: list[Node]) -> None:
    a, _ = nodes
    a.driver.create(replace(SPEC, starts=False))
    path_of(a, LOCAL).unlink()

    with pytest.raises(HypervisorError, match="file of disk local is missing"):
        a.driver.add_disk(UUID, LOCAL)
    with pytest.raises(HypervisorError):
        a.driver.grow_disk(UUID, "local", 2)
    with pytest.raises(HypervisorError, match="file of disk local is missing"):
        a.driver.start(UUID)
    with pytest.raises(HypervisorError, match="file of disk local is missing"):
        copied(a.driver, UUID, ["local"])

    assert not path_of(a, LOCAL).exists()
