"""Copying the disk and saving the memory of guests on real QEMU."""

import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.disks.fork import DiskCopy
from fleet.hypervisor.libvirt.driver import LibvirtHypervisor
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.operations.progress import ProgressReport, no_progress
from tests.hypervisor.conftest import LibvirtHost, TinyImage
from tests.hypervisor.image_files import digest
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_tiny, remove_domains
from tests.hypervisor.single_guest import ADDRESS, BOOT_SECONDS_MAX, EMPTY, UUID, state
from tests.servers import wait_until

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

SOURCE = replace(EMPTY, request={"sleep_after_idle_seconds": 60})
COPY = "8d1c7b1e-0000-4000-8000-000000000002"


@pytest.fixture
def driver(libvirt_host: LibvirtHost, host_packages: Path, tmp_path: Path) -> Iterator[LibvirtHypervisor]:
    libvirt = load_binding(host_packages)
    yield open_driver(libvirt_host.uri, tmp_path)
    remove_domains(libvirt.open(libvirt_host.uri))


def never() -> bool:
    return False


def with_disk_image(driver: LibvirtHypervisor) -> DomainSpec:
    content = b"\x11" * 2**22
    driver.images.folder.mkdir(exist_ok=True)
    (driver.images.folder / f"{digest(content)}.raw").write_bytes(content)
    file = ImageFile(digest(content), len(content))
    return replace(
        SOURCE, boot=Image(id="d", name="d", format=ImageFormat.RAW, arch="x86_64", min_disk_gb=1, file=file)
    )


def test_copy_has_the_data_and_shares_only_the_image(driver: LibvirtHypervisor, libvirt_host: LibvirtHost) -> None:
    spec, disk = with_disk_image(driver), driver.folder / COPY / "disk.qcow2"
    driver.create(spec)
    driver.stop(UUID, force=True)
    libvirt_host.run(["qemu-io", "-c", "write -P 7 1M 64k", "-c", "write -z 2M 64k", driver.folder / UUID / disk.name])
    driver.start(UUID)

    for expected in ((DomainState.RUNNING, None), (DomainState.SHUT_OFF, StopCause.SAVED)):
        driver.copy_disk(UUID, replace(spec, uuid=COPY), no_progress, never)
        libvirt_host.run(["qemu-img", "compare", "-U", driver.folder / UUID / disk.name, disk])
        info = json.loads(libvirt_host.run(["qemu-img", "info", "--output=json", disk]).stdout)
        assert (Path(info["backing-filename"]).parent, info["actual-size"] < 2**21) == (driver.images.folder, True)
        assert state(driver) == expected
        driver.delete(COPY)
        driver.save(UUID, no_progress, never)

    assert libvirt_host.run(["virsh", "list", "--name"]).stdout.split() == []
    driver.stop(UUID, force=True)
    assert state(driver)[1] is not StopCause.SAVED


def test_source_is_unchanged_after_a_crash_a_cancel_and_a_full_disk(
    driver: LibvirtHypervisor, libvirt_host: LibvirtHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    def has_mirror() -> bool:
        return "<mirror" in libvirt_host.run(["virsh", "dumpxml", UUID]).stdout

    copy = replace(SOURCE, uuid=COPY)
    driver.create(SOURCE)
    for crashes, then_deleted in ((False, False), (True, True), (True, False)):
        with monkeypatch.context() as patch:
            patch.setattr(DiskCopy, "_advance", lambda *_, **__: ProgressReport("copying the disk", 0))
            if crashes:
                patch.setattr(DiskCopy, "_discard", lambda *_: None)
            with pytest.raises(HypervisorError, match="cancelled"):
                driver.copy_disk(UUID, copy, no_progress, lambda: True)
        if then_deleted:
            driver.delete(COPY)
        assert has_mirror() is (crashes and not then_deleted)

    driver.copy_disk(UUID, copy, no_progress, never)
    [disk] = (driver.folder / COPY).iterdir()
    assert (disk.stat().st_size, disk.stat().st_blocks < 2048, has_mirror()) == (2**30, True, False)

    driver.delete(COPY)
    driver.images.reservation_bytes = 2**60
    with pytest.raises(HypervisorError, match="no room for the copy"):
        driver.copy_disk(UUID, copy, no_progress, never)
    with pytest.raises(HypervisorError, match="no room for the guest's memory"):
        driver.save(UUID, no_progress, never)
    assert state(driver) == (DomainState.RUNNING, None)


@pytest.mark.soak
def test_fork_has_the_files_and_sleep_keeps_the_memory(
    driver: LibvirtHypervisor, libvirt_host: LibvirtHost, tiny_image: TinyImage, tmp_path: Path
) -> None:
    def ssh(uuid: str, command: str) -> list[str]:
        wait_until(lambda: ADDRESS in driver.console(uuid, 0, 10**6).content, seconds=BOOT_SECONDS_MAX, what="a boot")
        port = driver.guest(uuid).ports["22"].removeprefix("127.0.0.1:")
        login = ["dbclient", "-y", "-y", "-i", tmp_path / "key", "-p", port, "root@127.0.0.1", command]
        return libvirt_host.run(login, timeout=BOOT_SECONDS_MAX).stdout.split()

    shown = libvirt_host.run(["dropbearkey", "-t", "ed25519", "-f", tmp_path / "key"]).stdout
    keys = tuple(line for line in shown.splitlines() if line.startswith("ssh-ed25519"))
    spec = replace(SOURCE, memory_mb=96, boot=put_tiny(tiny_image, tmp_path), ssh_keys=keys)
    copy = replace(spec, uuid=COPY, name="copy")
    driver.create(spec)
    mac = ssh(UUID, "echo before >/data/file; sync; echo memory >/tmp/file; cat /sys/class/net/eth0/address")

    driver.copy_disk(UUID, copy, no_progress, never)
    ssh(UUID, "echo after >/data/file; sync")
    assert driver.activity()[UUID].cpu_ns > 0
    driver.save(UUID, no_progress, never)
    libvirt_host.kill_libvirtd()
    assert state(driver) == (DomainState.SHUT_OFF, StopCause.SAVED)
    driver.start(UUID)
    assert ssh(UUID, "cat /tmp/file /data/file") == ["memory", "after"]

    driver.delete(UUID)
    driver.create(copy)
    assert ssh(COPY, "hostname; cat /data/file") == ["copy", "before"]
    assert ssh(COPY, "cat /sys/class/net/eth0/address") != mac
