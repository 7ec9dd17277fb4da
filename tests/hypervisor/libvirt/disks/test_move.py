"""Moves of a root disk that has an image, on real QEMU. `agent/disks/test_move_disk.py` kills the worker."""

import os
import resource
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.contract import DiskMoveSpec, MigrationSpec
from fleet.hypervisor.libvirt.boot.firmware import read_variables
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.guest import pause
from fleet.model.base.units import MIB
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.image import Firmware
from fleet.model.storage.disk_move import stale_suffix
from fleet.storage import switch_signs
from fleet.storage.home import VARIABLES
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.libvirt_driver import (
    load_binding,
    marked_pool,
    move_root,
    open_driver,
    put_firmware,
    watching_variables,
)
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.hypervisor.snapshot_files import IMAGE_CONTENT, copied, put_disk_image, write_as_guest
from tests.servers import wait_until

pytestmark = pytest.mark.system

TO_BULK = DiskMoveSpec(uuid=UUID, disk=Disk(ROOT, 1, "bulk"))


def driver_on(host: LibvirtHost, folder: Path):
    return open_driver(host.uri, folder, migration_uri=host.uri, bulk=marked_pool(folder / "bulk"))


@pytest.fixture
def driver(libvirt_host, host_packages, tmp_path):
    load_binding(host_packages)
    made = driver_on(libvirt_host, tmp_path)
    yield made
    made.delete(UUID, keep_disks=True)


def files(folder: Path, name: str) -> list[str]:
    return sorted(path.parts[-3] for path in folder.glob(f"*/{UUID}/{name}"))


def test_overlay_stays_thin_and_keeps_its_image_and_its_zeros(driver, libvirt_host, tmp_path):
    driver.create(replace(EMPTY, boot=put_disk_image(driver)))
    images = {path for path in driver.files_in_use() if path.parent.name == "images"}
    write_as_guest(driver, UUID, "write -z 0 1M")
    move_root(driver, UUID, "bulk")
    write_as_guest(driver, UUID, "write -P 7 4M 1M")
    driver.stop(UUID, force=True)
    assert images < set(driver.files_in_use())
    move_root(driver, UUID, DEFAULT_POOL)

    disk = tmp_path / "guests" / UUID / "disk.qcow2"
    (tmp_path / "expected").write_bytes(bytes(MIB) + IMAGE_CONTENT[MIB:] + b"\7" * MIB)
    libvirt_host.run(["qemu-img", "compare", "-F", "raw", disk, tmp_path / "expected"])
    assert disk.stat().st_blocks * 512 < 2 * MIB
    assert images < set(driver.files_in_use())
    assert not (tmp_path / "bulk" / UUID).exists()


def test_failed_and_stalled_attempts_leave_the_guest_on_its_disk(driver, tmp_path):
    def lose_lease():
        raise TimeoutError

    driver.create(EMPTY)
    with pytest.raises(TimeoutError):
        driver.move_disk(replace(TO_BULK, before_switch=lose_lease))
    assert files(tmp_path, "disk.*") == ["guests"]

    with pytest.raises(HypervisorError, match="another attempt"):
        driver.move_disk(replace(TO_BULK, before_switch=driver.thaw_guests))
    with pytest.raises(HypervisorError, match="has a disk root of the guest already"):
        driver.move_disk(TO_BULK)
    assert driver.settle_disk_move(UUID, ROOT) == DEFAULT_POOL
    disk = tmp_path / "guests" / UUID / "disk.raw"
    hidden = disk.rename(tmp_path / "hidden")
    with pytest.raises(HypervisorError, match="so that copy stays"):
        driver.discard_spare(UUID, ROOT, "bulk")
    hidden.rename(disk)
    assert Path(driver.discard_spare(UUID, ROOT, "bulk", "moved-1")).exists()

    driver.images.reservation_bytes = 2**60
    with pytest.raises(HypervisorError, match="no room for disk root in pool bulk"):
        driver.move_disk(TO_BULK)
    assert files(tmp_path, "disk.*") == ["guests"]


def test_definition_from_before_the_switch_does_not_boot_the_source(driver, libvirt_host, tmp_path):
    driver.create(replace(EMPTY, boot=put_disk_image(driver)))
    earlier = tmp_path / "earlier.xml"
    earlier.write_text(libvirt_host.run(["virsh", "dumpxml", "--inactive", UUID]).stdout)
    driver.move_disk(TO_BULK)
    write_as_guest(driver, UUID, "write -P 7 4M 1M")
    driver.stop(UUID, force=True)
    libvirt_host.run(["virsh", "define", earlier])

    with pytest.raises(HypervisorError):
        driver.start(UUID)
    assert driver.settle_disk_move(UUID, ROOT) == "bulk"
    driver.discard_spare(UUID, ROOT, DEFAULT_POOL)
    driver.start(UUID)

    [disk] = tmp_path.glob(f"*/{UUID}*/disk.*")
    (tmp_path / "expected").write_bytes(IMAGE_CONTENT + b"\7" * MIB)
    libvirt_host.run(["qemu-img", "compare", "-U", "-F", "raw", disk, tmp_path / "expected"])


def test_overdue_switch_is_reported_and_not_cut_short(driver, libvirt_host, tmp_path, monkeypatch):
    other_process = driver_on(libvirt_host, tmp_path)
    states = []

    def look(point):
        if point == "worker_after_pivot":
            pause.end_all_pauses(LibvirtConnection(libvirt_host.uri))
            states.extend(domain.state for domain in other_process.domains() if domain.uuid == UUID)

    monkeypatch.setattr(pause, "PAUSE_SECONDS_MAX", 0)
    driver.create(EMPTY)
    driver.move_disk(replace(TO_BULK, fault=look))

    assert states == [DomainState.PAUSED]
    assert libvirt_host.run(["virsh", "domstate", UUID]).stdout.strip() == "running"


def test_delete_after_the_switch_takes_both_copies(driver, tmp_path):
    driver.create(EMPTY)
    driver.move_disk(TO_BULK)

    driver.delete(UUID, pools=(DEFAULT_POOL, "bulk"))

    assert not list(tmp_path.glob(f"*/{UUID}*"))


def test_target_that_takes_no_more_data_leaves_the_guest_on_its_disk(driver, libvirt_host, tmp_path, monkeypatch):
    # A limit on the file size stands in for a full pool. Only the threads of ordinary I/O block its fatal signal.
    monkeypatch.setattr("fleet.hypervisor.libvirt.creation.has_room_for_native_io", lambda: False)
    driver.create(EMPTY)
    write_as_guest(driver, UUID, "write -P 7 0 16M")
    [qemu] = [pid for name, pid in libvirt_host.pids().items() if name.startswith("qemu")]
    resource.prlimit(qemu, resource.RLIMIT_FSIZE, (8 * MIB, 8 * MIB))

    with pytest.raises(HypervisorError, match="pool bulk is full or has failed"):
        driver.move_disk(TO_BULK)

    assert files(tmp_path, "disk.*") == ["guests"]
    assert libvirt_host.run(["virsh", "domstate", UUID]).stdout.strip() == "running"


def test_other_node_does_not_take_the_source_after_the_switch(libvirt_host, driver, tmp_path):
    driver = open_driver(libvirt_host.uri, tmp_path, shared=tmp_path, bulk=marked_pool(tmp_path / "bulk"))
    driver.create(EMPTY)
    driver.move_disk(TO_BULK)
    driver.delete(UUID, keep_disks=True)
    other = open_driver(libvirt_host.uri, tmp_path / "other", shared=tmp_path)

    with pytest.raises(HypervisorError):
        other.receive(EMPTY, shared_pools=frozenset([DEFAULT_POOL]))

    other.put_back_disks(UUID, EMPTY.disks, stale_suffix(ROOT))
    other.receive(EMPTY, shared_pools=frozenset([DEFAULT_POOL]))


def fail_after_pivot(point):
    if point == "worker_after_pivot":
        raise ConnectionAbortedError


@pytest.mark.parametrize("fault", [TO_BULK.fault, fail_after_pivot])
def test_guest_does_not_write_while_other_nodes_would_take_its_source(libvirt_host, driver, tmp_path, fault):
    driver = open_driver(libvirt_host.uri, tmp_path, shared=tmp_path, bulk=marked_pool(tmp_path / "bulk"))
    driver.create(EMPTY)
    obstacle = tmp_path / "guests" / f"{UUID}.{stale_suffix(ROOT)}"

    with suppress(HypervisorError):
        driver.move_disk(replace(TO_BULK, before_switch=obstacle.touch, fault=fault))
    driver.thaw_guests()
    assert driver.settle_disk_move(UUID, ROOT) == "bulk"
    assert libvirt_host.run(["virsh", "domstate", UUID]).stdout.strip() == "paused"

    driver.confirm_disk_move(UUID, ROOT, "bulk")
    assert libvirt_host.run(["virsh", "domstate", UUID]).stdout.strip() == "running"
    obstacle.unlink()


@pytest.mark.parametrize(("point", "is_marked"), [("worker_before_pivot", False), ("worker_after_pivot", True)])
def test_failed_switch_resumes_and_only_its_own_pivot_marks(libvirt_host, driver, tmp_path, point, is_marked):
    def fail(reached):
        if reached == point:
            assert not driver.switch_signs(UUID, ROOT, "bulk").is_marked
            raise ConnectionAbortedError

    driver = open_driver(libvirt_host.uri, tmp_path, bulk=marked_pool(tmp_path / "bulk", "nfs"))
    driver.create(EMPTY)
    switch_signs.mark(driver.pools["bulk"].volumes(UUID), ROOT)  # of an earlier move

    with pytest.raises(HypervisorError):
        driver.move_disk(replace(TO_BULK, fault=fail))

    assert libvirt_host.run(["virsh", "domstate", UUID]).stdout.strip() == "running"
    assert driver.switch_signs(UUID, ROOT, "bulk").is_marked is is_marked


def uefi_guest(driver, packages, folder):
    put_firmware(packages, folder)
    return replace(EMPTY, memory_mb=96, boot=replace(put_disk_image(driver), firmware=Firmware.UEFI))


def test_variables_that_are_written_after_the_move_follow_at_the_next_start(driver, host_packages, tmp_path):
    driver.create(uefi_guest(driver, host_packages, tmp_path))
    move_root(driver, UUID, "bulk")
    move_root(driver, UUID, DEFAULT_POOL)
    assert files(tmp_path, VARIABLES) == ["guests"]
    move_root(driver, UUID, "bulk")
    assert files(tmp_path, VARIABLES) == ["bulk", "guests"]
    driver.stop(UUID, force=True)
    variables = tmp_path / "guests" / UUID / VARIABLES
    variables.write_bytes(variables.read_bytes()[:-4] + b"late")

    driver.start(UUID)
    driver.stop(UUID, force=True)
    assert files(tmp_path, VARIABLES) == ["bulk"]
    move_root(driver, UUID, DEFAULT_POOL)

    assert files(tmp_path, VARIABLES) == ["guests"]
    assert read_variables(variables.parent).endswith(b"late")


@pytest.mark.usefixtures("qemu_img")
def test_variables_are_kept_current_for_an_evacuation(driver, host_packages, tmp_path):
    def write(mark):
        with (tmp_path / "guests" / UUID / VARIABLES).open("r+b") as variables:
            variables.seek(-len(mark), os.SEEK_END)
            variables.write(mark)

    def is_copied(mark):
        return read_variables(tmp_path / "bulk" / UUID).endswith(mark)

    def write_and_wait(mark):
        write(mark)
        wait_until(lambda: is_copied(mark), seconds=50, what="the copy")

    with watching_variables(driver):
        driver.create(uefi_guest(driver, host_packages, tmp_path))
        move_root(driver, UUID, "bulk")
        write_and_wait(b"after the move")
        copied(driver, UUID, first=lambda: write_and_wait(b"during a snapshot"))
    driver.stop(UUID, force=True)
    write(b"just before the stop")

    driver.save_variables(UUID)

    assert is_copied(b"just before the stop")


def test_running_guest_migrates_after_its_move(driver, libvirt_host, host_packages, tmp_path, request):
    host = LibvirtHost(host_packages, libvirt_host.state.with_name("host-m"))
    request.addfinalizer(host.stop)
    other = driver_on(host, tmp_path / "other")
    spec = uefi_guest(other, host_packages, tmp_path / "other")
    driver.create(replace(uefi_guest(driver, host_packages, tmp_path), pool="bulk"))
    move_root(driver, UUID, DEFAULT_POOL)

    other.receive(spec)
    abilities = other.abilities()
    driver.migrate(MigrationSpec(uuid=UUID, endpoint=abilities.landing, uefi_code=abilities.uefi_code))

    for options in ([], ["--inactive"]):
        xml = host.run(["virsh", "dumpxml", *options, UUID]).stdout
        assert str(tmp_path / "other" / "guests" / UUID / VARIABLES) in xml
    assert not (tmp_path / "bulk" / UUID).exists()
