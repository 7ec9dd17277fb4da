"""Snapshots, restores and forks of guests with several disks, on real QEMU."""

import json
import re
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.disks.fork import DiskCopy
from fleet.hypervisor.libvirt.disks.snapshot import DiskExport
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.hypervisor.libvirt.guest import pause as guest_pause
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.operations.progress import never, no_progress
from fleet.storage.directory.disk_files import files_of
from fleet.storage.directory.folders import MARKER_FILE
from fleet.storage.directory.volumes import DirectoryVolumes
from fleet.storage.formats.qcow2 import virtual_bytes
from tests.hypervisor import snapshot_files
from tests.hypervisor.conftest import LibvirtHost, TinyImage
from tests.hypervisor.libvirt_driver import load_binding, marked_pool, open_driver, put_tiny, remove_domains
from tests.hypervisor.single_guest import BOOT_SECONDS_MAX, EMPTY, UUID, state
from tests.hypervisor.snapshot_files import copied, put_disk_image, take_snapshot
from tests.servers import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900), pytest.mark.usefixtures("qemu_img")]

GUEST = replace(EMPTY, data_disks=(Disk("data", 1, "bulk"), Disk("logs", 1, snapshot=False)))
FORK = replace(GUEST, uuid="8d1c7b1e-0000-4000-8000-000000000002")
NAMES = (ROOT, "data", "logs")
FIRST_BLOCK = 200_000  # tiny's file system writes nothing here
WRITER = f"""#!/bin/sh
n=0
while :; do
  for disk in /dev/vda /dev/disk/by-id/virtio-data /dev/disk/by-id/virtio-logs; do
    echo $n | dd of=$disk seek=$(({FIRST_BLOCK} + n)) conv=sync,fsync,notrunc 2>/dev/null
  done
  echo "round $n."
  n=$((n + 1))
done
"""


@pytest.fixture
def driver(libvirt_host: LibvirtHost, host_packages: Path, tmp_path: Path) -> Iterator[LibvirtHypervisor]:
    libvirt = load_binding(host_packages)
    yield open_driver(libvirt_host.uri, tmp_path, bulk=marked_pool(tmp_path / "bulk"))
    remove_domains(libvirt.open(libvirt_host.uri))


def domain_of(driver: LibvirtHypervisor):
    return import_libvirt()[0].open(driver.uri).lookupByUUIDString(UUID)


def runs(driver: LibvirtHypervisor) -> bool:
    return domain_of(driver).state()[0] == import_libvirt()[0].VIR_DOMAIN_RUNNING


def files(driver: LibvirtHypervisor, uuid: str) -> list[Path]:
    return [path for disk in GUEST.disks for path in files_of(driver.pools[disk.pool].folder / uuid, disk.name)]


def before(patch: pytest.MonkeyPatch, owner: object, name: str, action) -> None:
    original = getattr(owner, name)

    def act_first(*arguments):
        action()
        return original(*arguments)

    patch.setattr(owner, name, act_first)


def kill() -> None:
    raise SystemExit


def count_blocks(disk: Path, scratch: Path) -> int:
    subprocess.run(["qemu-img", "convert", "-f", disk.suffix[1:], "-O", "raw", disk, scratch], check=True)
    with scratch.open("rb") as file:
        file.seek(FIRST_BLOCK * 512)
        numbers = [int(number) for number in re.findall(rb"\d+", file.read(2**23))]
    assert numbers == list(range(len(numbers)))
    return len(numbers)


def test_fork_and_restored_snapshot_show_one_instant(
    driver: LibvirtHypervisor, tiny_image: TinyImage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def rounds() -> int:
        return driver.console(UUID, 0, 10**6).content.count(b"round ")

    def let_it_write() -> None:
        assert state(driver)[0] is DomainState.RUNNING
        wanted = rounds() + 3
        wait_until(lambda: rounds() >= wanted or not runs(driver), seconds=BOOT_SECONDS_MAX, what="more blocks")

    guest = replace(GUEST, memory_mb=128, boot=put_tiny(tiny_image, tmp_path), user_data=WRITER)
    driver.create(guest)
    let_it_write()
    before(monkeypatch, import_libvirt()[0].virDomain, "blockJobAbort", let_it_write)
    before(monkeypatch, snapshot_files, "qcow2_of", let_it_write)

    driver.copy_disk(UUID, FORK, no_progress, never)
    assert runs(driver)
    source = take_snapshot(driver, UUID, NAMES)
    written = rounds()
    driver.stop(UUID, force=True)
    driver.install_disk(replace(guest, own_disk=True), source, no_progress, never, replaces=True)

    for uuid in (FORK.uuid, UUID):
        first, second, third = (count_blocks(disk, tmp_path / "raw") for disk in files(driver, uuid))
        assert written > first >= second >= third >= first - 1 > 0, uuid


@pytest.mark.parametrize("guest_is", ["stopped", "saved", "without a disk"])
def test_disks_that_no_guest_has_open_are_copied(
    driver: LibvirtHypervisor, libvirt_host: LibvirtHost, tmp_path: Path, guest_is: str
) -> None:
    driver.create(replace(GUEST, boot=put_disk_image(driver), starts=False))
    for number, disk in enumerate(files(driver, UUID), 1):
        libvirt_host.run(["qemu-io", "-f", "qcow2", "-c", f"write -P {number} 1M 64k", disk])
    if guest_is == "saved":
        driver.start(UUID)
        driver.save(UUID, no_progress, never)
    elif guest_is == "without a disk":
        stored = domain_of(driver).XMLDesc()
        [data] = [disk for disk in re.findall(r"(?s)<disk .*?</disk>", stored) if "<serial>data<" in disk]
        domain_of(driver).connect().createXML(stored.replace(data, ""))
    state_before = state(driver)

    driver.copy_disk(UUID, FORK, no_progress, never)
    copy = copied(driver, UUID, NAMES)

    for name, original, forked in zip(NAMES, files(driver, UUID), files(driver, FORK.uuid), strict=True):
        subprocess.run(["qemu-img", "compare", "-U", original, forked], check=True)
        (tmp_path / "copy").write_bytes(copy[name])
        subprocess.run(["qemu-img", "compare", "-U", original, tmp_path / "copy"], check=True)
    root = json.loads(subprocess.check_output(["qemu-img", "info", "--output=json", files(driver, FORK.uuid)[0]]))
    assert (Path(root["backing-filename"]).parent, root["actual-size"] < 2**21) == (driver.images.folder, True)
    assert state(driver) == state_before
    assert len(domain_of(driver).connect().listAllDomains()) == 1
    driver.stop(UUID, force=True)


def test_no_disk_is_left_out_silently_and_each_pool_needs_room(
    driver: LibvirtHypervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver.create(replace(GUEST, starts=False))
    with pytest.raises(HypervisorError, match="has no disk other"):
        copied(driver, UUID, (ROOT, "other"))
    with pytest.raises(HypervisorError, match=r"differ from those of the fork \(logs\)"):
        driver.copy_disk(UUID, replace(FORK, data_disks=FORK.data_disks[:1]), no_progress, never)
    source = take_snapshot(driver, UUID, NAMES)

    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=0 if "bulk" in path.parts else 2**40))
    with pytest.raises(HypervisorError, match=r"no room .* in pool bulk"):
        copied(driver, UUID, NAMES)
    with pytest.raises(HypervisorError, match=r"no room .* in pool bulk"):
        driver.copy_disk(UUID, FORK, no_progress, never)
    with pytest.raises(HypervisorError, match=r"no room .* in pool bulk"):
        driver.install_disk(replace(GUEST, own_disk=True), source, no_progress, never, replaces=True)


@pytest.mark.parametrize("rescue", ["worker starts", "fork is deleted", "mark expires"])
def test_worker_that_dies_during_the_pause_leaves_no_guest_paused(driver: LibvirtHypervisor, rescue: str) -> None:
    driver.create(GUEST)
    with pytest.MonkeyPatch.context() as patch:
        before(patch, import_libvirt()[0].virDomain, "blockJobAbort", kill)
        before(patch, import_libvirt()[0].virDomain, "resume", kill)
        patch.setattr(guest_pause, "PAUSE_SECONDS_MAX", 0 if rescue == "mark expires" else 900)
        with pytest.raises(SystemExit):
            driver.copy_disk(UUID, FORK, no_progress, never)
    assert not runs(driver)

    [listed] = driver.domains()
    if rescue == "worker starts":
        driver.thaw_guests()
    elif rescue == "fork is deleted":
        driver.delete(FORK.uuid, pools=FORK.pools)
        assert "<mirror" not in domain_of(driver).XMLDesc()

    assert (listed.state, listed.paused_by) == (DomainState.RUNNING, None)
    wait_until(lambda: guest_pause.expiry_of_pause(domain_of(driver)) is None, seconds=30, what="the end of the pause")
    assert runs(driver)


def test_fork_respects_the_pause_and_notices_the_resume_of_an_operator(driver: LibvirtHypervisor) -> None:
    driver.create(GUEST)
    with pytest.MonkeyPatch.context() as patch:
        before(
            patch, import_libvirt()[0].virDomain, "blockJobAbort", lambda: runs(driver) or domain_of(driver).resume()
        )
        with pytest.raises(HypervisorError, match="resumed before"):
            driver.copy_disk(UUID, FORK, no_progress, never)
    assert files(driver, FORK.uuid) == []

    domain_of(driver).suspend()
    driver.copy_disk(UUID, FORK, no_progress, never)
    driver.thaw_guests()
    assert state(driver)[0] is DomainState.PAUSED


def test_fork_never_has_disks_of_two_attempts(driver: LibvirtHypervisor) -> None:
    def die_after(renames: int) -> None:
        with pytest.MonkeyPatch.context() as patch:
            before(patch, DirectoryVolumes, "finish_copy", Mock(side_effect=[None] * renames + [SystemExit]))
            patch.setattr(DiskCopy, "_discard", lambda *_: None)
            with pytest.raises(SystemExit):
                driver.copy_disk(UUID, FORK, no_progress, never)

    driver.create(GUEST)
    for renames in (2, 1):
        die_after(renames)
        assert len(files(driver, FORK.uuid)) == renames

    driver.copy_disk(UUID, FORK, no_progress, never)
    inodes = [path.stat().st_ino for path in files(driver, FORK.uuid)]
    driver.delete(UUID, pools=GUEST.pools)
    driver.copy_disk(UUID, FORK, no_progress, never)
    driver.create(FORK)
    assert [path.stat().st_ino for path in files(driver, FORK.uuid)] == inodes
    assert list(driver.folder.parent.rglob("*.draft")) == []


def test_restore_grows_adds_and_leaves_disks(driver: LibvirtHypervisor) -> None:
    driver.create(replace(FORK, starts=False))
    source = take_snapshot(driver, FORK.uuid, (ROOT, "data"))
    logs = GUEST.data_disks[1]
    driver.create(replace(GUEST, data_disks=(logs,), starts=False))
    untouched = files(driver, UUID)[-1].stat()
    restored = replace(GUEST, own_disk=True, disk_gb=2, data_disks=(logs, Disk("data", 3, "bulk")))

    driver.install_disk(restored, source, no_progress, never, replaces=True)

    assert files(driver, UUID)[-1].stat() == untouched
    assert [virtual_bytes(path) // 2**30 for path in files(driver, UUID)] == [2, 3, 1]
    driver.start(UUID)
    [domain] = [domain for domain in driver.domains() if domain.uuid == UUID]
    assert (domain.disks, domain.detached_disks) == (restored.disks, ())


def test_clean_up_leaves_an_offline_pool_for_later(driver: LibvirtHypervisor, tmp_path: Path) -> None:
    def pools_with(pattern: str) -> list[str]:
        return sorted(path.parents[2].name for path in tmp_path.glob(f"*/{UUID}/snapshot-*/{pattern}"))

    driver.create(GUEST)
    with pytest.MonkeyPatch.context() as patch:
        before(patch, snapshot_files, "qcow2_of", kill)
        patch.setattr(DiskExport, "discard", lambda _: None)
        with pytest.raises(SystemExit):
            copied(driver, UUID, (ROOT, "data"))
    assert pools_with("*.scratch.qcow2") == ["bulk", "guests"]
    (tmp_path / "bulk" / MARKER_FILE).unlink()

    driver.thaw_guests()

    wait_until(lambda: not domain_of(driver).jobInfo()[0], seconds=60, what="the end of the job")
    assert "guests" not in pools_with("*.qcow2")
    assert list(tmp_path.glob(f"bulk/{UUID}/snapshot-*"))
    marked_pool(tmp_path / "bulk")
    driver.discard_copy(UUID)
    assert list(tmp_path.rglob("snapshot-*")) == []
