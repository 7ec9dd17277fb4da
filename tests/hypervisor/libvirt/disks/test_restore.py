"""Disks that come from snapshots, on real QEMU."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.boot.firmware import VARIABLES
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.image import Firmware
from fleet.model.instances.sizes import Size
from fleet.model.operations.progress import never, no_progress
from fleet.storage.directory.disk_files import OWN_DISK
from tests.hypervisor.conftest import LibvirtHost, TinyImage
from tests.hypervisor.host_pair import Node, nodes
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_firmware, put_tiny, remove_domains
from tests.hypervisor.single_guest import BOOT_SECONDS_MAX, EMPTY, UUID
from tests.hypervisor.snapshot_files import IMAGE_CONTENT, content_of, put_disk_image, take_snapshot, write_as_guest
from tests.servers import wait_until

__all__ = ["nodes"]

pytestmark = [pytest.mark.system, pytest.mark.timeout(900), pytest.mark.usefixtures("qemu_img")]

FORK = "8d1c7b1e-0000-4000-8000-000000000002"
MIB = 2**20


@pytest.fixture
def driver(libvirt_host: LibvirtHost, host_packages: Path, tmp_path: Path):
    libvirt = load_binding(host_packages)
    yield open_driver(libvirt_host.uri, tmp_path)
    remove_domains(libvirt.open(libvirt_host.uri))


def assert_guest_sees(driver: LibvirtHypervisor, uuid: str, expected: Path) -> None:
    """A snapshot reads through the guest's QEMU, so it would also show a base that only the domain names."""
    seen = expected.with_name("seen.qcow2")
    seen.write_bytes(content_of(take_snapshot(driver, uuid).disks[ROOT]))
    subprocess.run(["qemu-img", "compare", "-f", "qcow2", "-F", "raw", seen, expected], check=True)


def disks(driver: LibvirtHypervisor) -> list[str]:
    return sorted(path.name for path in (driver.folder / UUID).glob("disk.*"))


def test_zeros_over_the_image_stay_through_restore_migration_fork_and_evacuation(
    nodes: list[Node], tmp_path: Path
) -> None:
    first, second = (node.driver for node in nodes)
    put_disk_image(second)
    spec = replace(EMPTY, boot=put_disk_image(first))
    restored = replace(spec, own_disk=True)
    expected = tmp_path / "expected.raw"
    expected.write_bytes(IMAGE_CONTENT[:MIB] + b"\0" * 2 * MIB + IMAGE_CONTENT[3 * MIB :])
    first.create(spec)
    write_as_guest(first, UUID, "write -z 1M 1M", "write -P 0 2M 1M")
    source = take_snapshot(first, UUID)
    write_as_guest(first, UUID, "write -P 9 1M 3M")
    second.receive(spec)
    first.migrate(MigrationSpec(UUID, nodes[1].endpoint))  # the first node keeps an outdated copy
    second.stop(UUID, force=True)

    second.install_disk(restored, source, no_progress, never, replaces=True)

    assert disks(second) == [OWN_DISK]
    assert not any(path.is_relative_to(second.images.folder) for path in second.files_in_use())
    assert second.domains()[0].image_sha256 == ""
    second.resize(UUID, Size(1, spec.memory_mb, 2))
    restored = replace(restored, disk_gb=2)
    assert_guest_sees(second, UUID, expected)

    first.receive(restored)
    second.migrate(MigrationSpec(UUID, nodes[0].endpoint, running=False))
    first.stop(UUID, force=True)
    assert disks(first) == [OWN_DISK]
    assert_guest_sees(first, UUID, expected)

    first.start(UUID)
    second.receive(restored)
    first.migrate(MigrationSpec(UUID, nodes[1].endpoint))
    assert_guest_sees(second, UUID, expected)
    assert (second.folder / UUID / OWN_DISK).stat().st_blocks * 512 < 16 * MIB

    fork = replace(restored, uuid=FORK, boot=None)
    second.copy_disk(UUID, fork, no_progress, never)
    second.create(fork)
    assert_guest_sees(second, FORK, expected)
    assert second.guest(FORK).traits.own_disk

    # An evacuation on shared storage, by a ledger that has not heard of the restore.
    second.delete(UUID, keep_disks=True)
    heir = open_driver(nodes[0].host.uri, nodes[0].folder, migration_uri=nodes[0].host.uri, shared=nodes[1].folder)
    outdated = replace(restored, own_disk=False, reuses_disk=True)
    heir.receive(outdated, shared_pools=frozenset([DEFAULT_POOL]))
    heir.create(outdated)
    assert_guest_sees(heir, UUID, expected)
    assert heir.guest(UUID).traits.own_disk


def test_restore_changes_how_the_guest_boots_and_keeps_its_devices(
    driver: LibvirtHypervisor, libvirt_host: LibvirtHost, tiny_image: TinyImage, tmp_path: Path
) -> None:
    def other_devices() -> list[str]:
        """libvirt may reorder its controllers."""
        return sorted(libvirt_host.run(["virsh", "dumpxml", UUID]).stdout.partition("</disk>")[2].splitlines())

    driver.create(replace(EMPTY, uuid=FORK, boot=put_disk_image(driver), starts=False))
    source = take_snapshot(driver, FORK)
    driver.create(replace(EMPTY, boot=put_tiny(tiny_image, tmp_path), starts=False))
    devices = other_devices()
    seed = (driver.folder / UUID / "seed.iso").read_bytes()

    driver.install_disk(replace(EMPTY, own_disk=True), source, no_progress, never, replaces=True)

    assert other_devices() == devices
    assert (driver.folder / UUID / "seed.iso").read_bytes() == seed
    assert disks(driver) == [OWN_DISK]
    driver.start(UUID)
    wait_until(lambda: driver.console(UUID, 0, 100).content == b"U", seconds=BOOT_SECONDS_MAX, what="the boot sector")


def test_uefi_variables_follow_the_snapshot(driver: LibvirtHypervisor, host_packages: Path, tmp_path: Path) -> None:
    put_firmware(host_packages, tmp_path)
    spec = replace(EMPTY, boot=replace(put_disk_image(driver), firmware=Firmware.UEFI), starts=False)
    driver.create(spec)
    variables = driver.folder / UUID / VARIABLES
    changed = variables.read_bytes()[:-4] + b"mine"
    variables.write_bytes(changed)
    with_uefi = take_snapshot(driver, UUID)
    restored = replace(EMPTY, own_disk=True, own_firmware=Firmware.UEFI, starts=False)

    driver.install_disk(replace(restored, uuid=FORK), with_uefi, no_progress, never)
    driver.create(replace(restored, uuid=FORK))
    assert (driver.folder / FORK / VARIABLES).read_bytes() == changed
    assert driver.guest(FORK).traits.has_uefi

    with_bios = replace(with_uefi, variables=None)
    driver.install_disk(replace(restored, own_firmware=Firmware.BIOS), with_bios, no_progress, never, replaces=True)
    assert (variables.exists(), driver.guest(UUID).traits.has_uefi) == (False, False)

    driver.install_disk(restored, with_uefi, no_progress, never, replaces=True)
    assert (variables.read_bytes(), driver.guest(UUID).traits.has_uefi) == (changed, True)
    driver.start(UUID)


def test_guest_is_never_created_without_its_snapshot(driver: LibvirtHypervisor) -> None:
    with pytest.raises(HypervisorError, match="comes from a snapshot and is not on this node"):
        driver.create(replace(EMPTY, own_disk=True))
