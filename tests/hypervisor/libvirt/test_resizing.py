"""Resizing on real QEMU, as the guest sees it."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt import resizing
from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.resizing import SPARE_MB, balloon_size
from fleet.hypervisor.libvirt.xml.domain import set_size
from fleet.model.domains.domain import DomainState
from fleet.model.image import ImageFormat
from fleet.model.instances.sizes import Size
from tests.hypervisor import host_pair
from tests.hypervisor.conftest import LibvirtHost, TinyImage
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID, Node
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_tiny
from tests.servers import wait_until

pytestmark = pytest.mark.system

nodes = host_pair.nodes
GROWING = replace(GUEST, memory_mb=256, request={"max_cpus": 4, "max_memory_mb": 1024})


@pytest.mark.parametrize(("usable_mb", "size_mb"), [(900, 256), (500, 500 + SPARE_MB), (10, 1000)])
def test_balloon_leaves_what_the_guest_needs(usable_mb: int, size_mb: int) -> None:
    assert balloon_size({"actual": 1000 * 1024, "usable": usable_mb * 1024}, 256) == size_mb


@pytest.mark.parametrize(("mb_per_second", "seconds"), [(256, 1), (16, 16), (0, 5), (1, 40)])
def test_wait_for_balloon_ends_when_it_arrives_or_stalls(monkeypatch, mb_per_second: int, seconds: int) -> None:
    sleeps = []
    monkeypatch.setattr(resizing, "time", SimpleNamespace(monotonic=lambda: sum(sleeps), sleep=sleeps.append))

    resizing.wait_for_balloon(lambda: max(256, 512 - int(sum(sleeps) * mb_per_second)), 256)

    assert sum(sleeps) == pytest.approx(seconds, rel=0.11)


@pytest.mark.parametrize(("kind", "removable"), [("kvm", ["1", "2"]), ("qemu", [])])
def test_vcpus_after_the_first_are_removable_only_with_kvm(kind: str, removable: list[str]) -> None:
    domain = ET.Element("domain", type=kind)
    ET.SubElement(ET.SubElement(domain, "os"), "type", arch="x86_64")
    set_size(domain, Size(3, 256, 1), GROWING.request, Host(version="", domain_type=kind, arch="x86_64", max_vcpus=8))
    assert [one.get("id") for one in domain.iterfind("vcpus/*[@enabled='yes'][@hotpluggable='yes']")] == removable


def test_domain_has_only_its_size_until_it_is_resized(
    libvirt_host: LibvirtHost, host_packages: Path, hosts_folder: Path
) -> None:
    load_binding(host_packages)
    driver = open_driver(libvirt_host.uri, hosts_folder)
    try:
        driver.create(GROWING)
        driver.create(GROWING)
        assert driver.sizes(UUID) == (Size(1, 256, 1), Size(1, 256, 1))
        for _ in range(2):
            driver.resize(UUID, Size(2, 400, 2))
            assert driver.sizes(UUID) == (Size(2, 384, 2), Size(2, 400, 2))
        [domain] = [one for one in driver.domains() if one.uuid == UUID]
        assert (domain.vcpus, domain.memory_mb, domain.disk_gb, domain.request["memory_mb"]) == (2, 384, 2, 400)
        driver.resize(UUID, Size(1, 400, 2))
        assert driver.sizes(UUID).charged == Size(1, 400, 2)
        assert [one.vcpus for one in driver.domains() if one.uuid == UUID] == [1]

        driver.stop(UUID, force=True)
        driver.resize(UUID, Size(5, 128, 3))
        driver.resize(UUID, Size(5, 128, 1))
        assert driver.sizes(UUID) == (Size(5, 128, 3), Size(5, 128, 3))
        assert [one.state for one in driver.domains() if one.uuid == UUID] == [DomainState.SHUT_OFF]
    finally:
        driver.delete(UUID)


@pytest.mark.soak
def test_guest_sees_its_new_size_and_migrates_with_it(nodes: list[Node], tiny_image: TinyImage, tmp_path: Path) -> None:
    a, b = nodes
    key = tmp_path / "key"
    shown = a.host.run(["dropbearkey", "-t", "ed25519", "-f", key]).stdout
    keys = tuple(line for line in shown.splitlines() if line.startswith("ssh-ed25519"))
    spec = replace(GROWING, memory_mb=128, boot=put_tiny(tiny_image, a.folder), ssh_keys=keys)
    put_tiny(tiny_image, b.folder)

    def run(node: Node, command: str) -> list[str]:
        port = node.driver.guest(UUID).ports["22"].removeprefix("127.0.0.1:")
        return node.host.run(["dbclient", "-y", "-y", "-i", key, "-p", port, "root@127.0.0.1", command]).stdout.split()

    def wait_for_size(node: Node, size: Size) -> None:
        blocks = "cat /sys/devices/system/memory/memory*/state | grep -c online"
        command = f"grep -c ^processor /proc/cpuinfo; {blocks}; cat /sys/block/vda/size"
        wanted = [str(size.cpus), str(size.memory_mb // 128), str(size.disk_gb * 2**21)]
        wait_until(lambda: run(node, command) == wanted, seconds=SECONDS_MAX, what=str(size))

    def wait_for_memory(memory_mb: int) -> None:
        wait_until(lambda: b.driver.sizes(UUID).current.memory_mb == memory_mb, seconds=SECONDS_MAX, what="the balloon")
        assert [one.memory_mb for one in b.driver.domains()] == [memory_mb]
        assert memory_mb - 64 < int(run(b, "grep MemTotal /proc/meminfo")[1]) // 1024 < memory_mb

    def wait_for_boot(node: Node) -> None:
        wait_until(
            lambda: b"eth0 has" in node.driver.console(UUID, 0, 100_000).content, seconds=SECONDS_MAX, what="boot"
        )

    a.driver.create(spec)
    wait_for_boot(a)
    wait_for_size(a, Size(1, 128, 1))
    run(a, "echo kept > /data/file; sync")
    a.driver.resize(UUID, Size(2, 512, 2))
    wait_for_size(a, Size(2, 512, 2))

    a.driver.resize(UUID, Size(2, 16, 2))
    assert SPARE_MB < a.driver.sizes(UUID).current.memory_mb < 384
    a.driver.resize(UUID, Size(1, 384, 2))
    b.driver.receive(replace(spec, disk_gb=2))
    a.driver.migrate(MigrationSpec(UUID, b.endpoint))
    b.driver.save(UUID, print, lambda: False)
    assert b.driver.sizes(UUID).current.memory_mb == 384
    b.driver.start(UUID)
    wait_for_memory(384)
    for memory_mb in (640, 300, 400):
        b.driver.resize(UUID, Size(1, memory_mb, 2))
        wait_for_memory(memory_mb)
    run(b, "rmmod virtio_balloon")
    wait_for_memory(640)
    b.driver.resize(UUID, Size(1, 384, 2))
    wait_for_memory(640)
    run(b, "insmod $(find /lib /modules -name '*virtio_balloon*')")
    wait_for_memory(400)

    b.driver.reboot(UUID)
    wait_for_boot(b)
    wait_for_size(b, Size(1, 384, 2))
    assert run(b, "cat /data/file") == ["kept"]


@pytest.mark.soak
def test_overlay_grows_and_a_saved_guest_keeps_its_pending_resize(nodes: list[Node], tiny_image: TinyImage) -> None:
    driver, folder = nodes[0].driver, nodes[0].folder
    image = replace(put_tiny(tiny_image, folder), format=ImageFormat.RAW, initrd=None)
    base = folder / "images" / f"{image.file.sha256}.kernel"
    base.rename(base.with_suffix(".raw"))
    driver.create(replace(GROWING, boot=image))
    driver.resize(UUID, Size(2, 384, 2))
    driver.resize(UUID, Size(1, 128, 2))

    for change in (lambda uuid: driver.save(uuid, print, lambda: False), driver.start):
        change(UUID)
        assert driver.sizes(UUID) == (Size(2, 384, 2), Size(1, 128, 2))
    driver.stop(UUID, force=True)
    driver.resize(UUID, Size(1, 128, 3))
    assert driver.sizes(UUID).current == Size(1, 128, 3)
