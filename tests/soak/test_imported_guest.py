"""A Debian from another hypervisor: one command imports it, and its owner then uses it through its screen."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.trial.control_plane import command_path
from tests.libvirt_node import LibvirtNode, libvirt_node
from tests.soak.foreign_disks import HOST_NAME, PREPARED_MAC, foreign_disks, kernel_font
from tests.soak.installer_cdrom import ROOT_PASSWORD
from tests.support.guests.foreign_guests import stand_in_pvesm, write_ova
from tests.support.guests.screen_text import vga_font
from tests.support.guests.text_console import TextConsole
from tests.support.guests.vnc_viewer import viewing

pytestmark = [pytest.mark.timeout(3600), pytest.mark.usefixtures("qemu_img")]

PROXMOX_MAC = "bc:24:11:65:43:21"
PROXMOX_CONF = f"""boot: order=scsi0;net0
cores: 1
memory: 512
name: foreign
net0: virtio={PROXMOX_MAC.upper()},bridge=vmbr0,firewall=1
ostype: l26
scsi0: local-lvm:vm-100-disk-0,iothread=1,size=1G
scsihw: virtio-scsi-single
"""


@pytest.fixture
def node(host_packages: Path) -> Iterator[LibvirtNode]:
    with libvirt_node(host_packages) as node:
        yield node


def import_and_start(node: LibvirtNode, file: Path, network: str) -> None:
    access = {"FLEET_URL": node.plane.url, "FLEET_KEY_FILE": str(node.plane.state / "admin.key")}
    environment = {**os.environ, **access, "XDG_CACHE_HOME": str(node.plane.state / "cache")}
    command = [command_path("fleet"), "--json", "instance", "import", "box", file, "--map", f"{network}=user"]
    ended = subprocess.run(command, env=environment, capture_output=True, check=False)
    assert ended.returncode == 0, ended
    result = json.loads(ended.stdout)
    assert result["state"] == "stopped"
    assert any("cannot keep a name" in warning for warning in result["warnings"])
    assert node.caller.snapshots.list() == []
    node.caller.instances.start("box").wait()


def log_in(screen: TextConsole) -> None:
    screen.answer(f"{HOST_NAME} login:", "root")
    screen.answer("Password:", ROOT_PASSWORD)


def test_ova_boots_from_its_vendors_folder(node: LibvirtNode, tmp_path: Path) -> None:
    ova = tmp_path / "foreign guest.ova"
    write_ova(ova, [foreign_disks() / "uefi.raw"], mac=PREPARED_MAC, memory_mb=512, firmware="efi")

    import_and_start(node, ova, "VM Network")

    with viewing(node.plane.url, node.caller.token(), "box") as viewer:
        screen = TextConsole(viewer, kernel_font())
        log_in(screen)
        assert screen.run("findmnt -no source /") == "/dev/sda2"
        assert screen.run("cat /sys/class/net/ens192/address") == PREPARED_MAC
        assert "ens192" in screen.run("until ip route | grep default; do sleep 1; done")
        screen.save_picture("imported-ova")


def test_proxmox_guest_boots_without_virtio_in_its_initramfs(
    node: LibvirtNode, host_packages: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", stand_in_pvesm(tmp_path, {"local-lvm:vm-100-disk-0": foreign_disks() / "bios.raw"}))
    (tmp_path / "100.conf").write_text(PROXMOX_CONF)

    import_and_start(node, tmp_path / "100.conf", "vmbr0")

    with viewing(node.plane.url, node.caller.token(), "box") as viewer:
        screen = TextConsole(viewer, vga_font(host_packages))
        log_in(screen)
        assert screen.run("findmnt -no source /") == "/dev/sda1"
        assert screen.run("cat /sys/class/net/e*/address") == PROXMOX_MAC
        assert "ens192" not in screen.run("ls /sys/class/net")  # as the import has said
        screen.save_picture("imported-proxmox")
