"""fleet's definition for arm64, booted under emulation with Debian's firmware and kernel."""

import os
import re
import shutil
from contextlib import closing
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import pytest

from fleet.hypervisor.libvirt import connection
from fleet.hypervisor.libvirt.boot.firmware import read_variables
from fleet.hypervisor.libvirt.host import AARCH64, read_host
from fleet.model.disks import Disk
from fleet.trial.embedded_hosts.apt import DOWNLOAD_SECONDS_MAX, output
from tests.hypervisor import conftest
from tests.hypervisor.conftest import LibvirtHost, TinyImage
from tests.hypervisor.host_pair import GUEST, UUID
from tests.hypervisor.libvirt_driver import load_binding, open_driver, put_firmware, put_tiny
from tests.servers import wait_until
from tests.support.guests.vnc_viewer import VncViewer
from tests.user_shell import download_environment

pytestmark = pytest.mark.timeout(1800)

hosts_folder = conftest.hosts_folder

BOOT_SECONDS_MAX = 600


def apt(folder, arch, program, *words):
    options = {
        "Dir::State::lists": folder / "lists",
        "Dir::State::status": "/dev/null",
        "Dir::Cache": folder,
        "Debug::NoLocking": 1,
        "APT::Sandbox::User": "root",
        "APT::Architectures::": arch,
    }
    flags = [word for name, value in options.items() for word in ("-o", f"{name}={value}")]
    with patch.dict(os.environ, download_environment()):
        return output([program, *flags, *words], DOWNLOAD_SECONDS_MAX, folder)


@pytest.fixture
def arm_packages(host_packages, tmp_path):
    """The hosts' packages with QEMU and firmware for arm64. The folder `kernel` has Linux for arm64."""
    downloads = tmp_path / "downloads"
    (downloads / "lists/partial").mkdir(parents=True)
    run = partial(apt, downloads, "arm64")
    run("apt-get", "update", "-qq")
    [kernel] = re.findall(
        r"Depends: (linux-image-[^\s:]+)", run("apt-cache", "depends", "linux-image-cloud-arm64:arm64")
    )
    run("apt-get", "download", "-qq", "qemu-system-arm:amd64", "qemu-efi-aarch64", f"{kernel}:arm64")
    packages = tmp_path / "packages"
    shutil.copytree(host_packages, packages, symlinks=True)
    for package in downloads.glob("*.deb"):
        target = "kernel" if package.name.startswith(kernel) else "root"
        output(["dpkg-deb", "-x", str(package), str(packages / target)], DOWNLOAD_SECONDS_MAX)
    yield packages
    shutil.rmtree(packages)


def await_output(driver, text, times=1):
    wait_until(
        lambda: driver.console(UUID, 0, 1_000_000).content.count(text) >= times,
        seconds=BOOT_SECONDS_MAX,
        what=f"{text!r} on the serial port",
    )


def test_linux_boots_through_uefi_and_the_firmware_has_screen_and_keyboard(arm_packages, hosts_folder, monkeypatch):
    folder = hosts_folder / "node"
    put_firmware(arm_packages, folder, "60-edk2-aarch64.json")
    [kernel] = arm_packages.glob("kernel/boot/vmlinuz-*")
    initramfs = hosts_folder / "empty"
    initramfs.write_bytes(bytes(512))
    image = put_tiny(TinyImage(kernel, initramfs), folder)
    load_binding(arm_packages)
    monkeypatch.setattr(connection, "read_host", partial(read_host, guest_arch=AARCH64))
    host = LibvirtHost(arm_packages, hosts_folder / "host")
    try:
        driver = open_driver(host.uri, folder)
        assert "uefi" in driver.abilities().features
        driver.create(
            replace(GUEST, cpus=2, memory_mb=512, boot=image, cpu_model="Skylake-Server", data_disks=(Disk("data", 1),))
        )

        # The initramfs is empty, so this is the end of a complete boot.
        await_output(driver, b"Unable to mount root fs")

        assert all(driver.add_disk(UUID, Disk(f"more-{number}", 1)) for number in range(7))
        assert driver.guest(UUID).traits.has_uefi
        assert read_variables(driver.folder / UUID) != (folder / "firmware/AAVMF_VARS.fd").read_bytes()
        driver.delete(UUID)
        assert list(driver.folder.iterdir()) == []

        # With nothing to boot, the firmware starts its shell. That reads the keyboard, and prints to both consoles.
        driver.create(replace(GUEST, memory_mb=512))
        with closing(driver.open_screen(UUID)) as screen:
            viewer = VncViewer.over_socket(screen)
            await_output(driver, b"Shell>")
            before = viewer.picture()
            viewer.type("ver\n")
            await_output(driver, b"UEFI Interactive Shell", times=2)
            viewer.await_picture(lambda picture: picture.tobytes() != before.tobytes())
    finally:
        host.stop()
