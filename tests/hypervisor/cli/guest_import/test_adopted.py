"""An adopted guest of a real libvirt becomes a full instance, through the command line."""

import json
import os
import subprocess
from pathlib import Path
from uuid import uuid4

import pytest

from fleet.cli.guest_import import adopted
from fleet.cli.guest_import.reading import read_guest
from fleet.cli.guest_import.source_guest import Unavailable
from fleet.model.base.units import MIB
from fleet.trial.control_plane import command_path
from tests.hypervisor.libvirt_driver import load_binding
from tests.libvirt_node import NODE, WORK_SECONDS_MAX, libvirt_node
from tests.provision import SIGNED_GRUB, required
from tests.servers import wait_until
from tests.support.storage.efi_disks import write_efi_disk

pytestmark = pytest.mark.system

DOMAIN = """
<domain type='qemu'>
  <name>{name}</name><uuid>{uuid}</uuid><memory unit='MiB'>256</memory>
  <os {firmware}><type arch='x86_64' machine='q35'>hvm</type>{features}</os><features><acpi/></features>
  <devices>
    <disk type='file'>
      <driver type='qcow2'/><source file='{disk}'/><target dev='vda' bus='virtio'/>{backing_store}
    </disk>
    <interface type='user'><mac address='{mac}'/><model type='virtio'/></interface>
  </devices>
</domain>
"""
WITHOUT_SECURE_BOOT = "<firmware><feature enabled='no' name='secure-boot'/></firmware>"
GRUB_CONFIG = b"linux /vmlinuz console=ttyS0 quiet\ninitrd /initramfs\nboot\n"
HALTING_DISK = (bytes.fromhex("f4ebfd").ljust(510, b"\0") + b"\x55\xaa").ljust(MIB, b"\0")


@pytest.fixture(scope="module")
def node(host_packages):
    with libvirt_node(host_packages) as node:
        yield node


class Guest:
    """A stopped, adopted guest whose disk is an overlay of `base`. Its XML lies in another folder."""

    def __init__(self, node, packages: Path, folder: Path, base: Path, *, is_uefi=False, backing_store=""):
        self.node = node
        self.folder = folder
        self.uuid = str(uuid4())
        self.name = f"mail-{self.uuid[:4]}"
        self.mac = "52:54:00:" + os.urandom(3).hex(":")
        self.disk = node.host.state / f"{self.name}.qcow2"
        base = base.rename(self.disk.with_suffix(".base"))
        subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", base, self.disk], check=True)
        definition = DOMAIN.format(
            **vars(self),
            firmware="firmware='efi'" if is_uefi else "",
            features=WITHOUT_SECURE_BOOT if is_uefi else "",
            backing_store=backing_store.format(base=base),
        )
        self.domain = load_binding(packages).open(node.host.uri).defineXML(definition)
        self.xml = folder / "guest.xml"
        self.xml.write_text(self.domain.XMLDesc())
        self.fleet(f"instance adopt {NODE} {self.name}")

    def run(self, arguments: str, key_file: Path | None = None):
        plane = self.node.plane
        access = {"FLEET_URL": plane.url, "FLEET_KEY_FILE": str(key_file or plane.state / "admin.key")}
        command = [command_path("fleet"), *arguments.split()]
        environment = os.environ | access | {"TMPDIR": str(self.folder)}
        return subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, check=False)

    def fleet(self, arguments: str):
        ended = self.run(f"{arguments} --json")
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return json.loads(ended.stdout)

    def refusal(self, arguments: str) -> str:
        ended = self.run(arguments)
        assert ended.returncode != 0, ended.stdout
        return " ".join(ended.stderr.split())

    @property
    def importing(self) -> str:
        return f"instance import {self.name} guest.xml --map user=user"

    def is_untouched(self) -> bool:
        api = self.node.caller
        namesakes = [instance.uuid for instance in api.instances.list(name=self.name)]
        return namesakes == [self.uuid] and not list(api.snapshots.list())


@pytest.fixture
def halting(node, host_packages, qemu_img, tmp_path):
    def make(**options):
        (tmp_path / "base").write_bytes(HALTING_DISK)
        return Guest(node, host_packages, tmp_path, tmp_path / "base", **options)

    return make


@pytest.mark.soak
@pytest.mark.timeout(2 * WORK_SECONDS_MAX)
def test_new_guest_boots_with_the_mac_address_of_the_adopted_one(node, host_packages, qemu_img, tmp_path):
    files = {name: (host_packages / name).read_bytes() for name in ("vmlinuz", "initramfs")}
    files["EFI/BOOT/BOOTX64.EFI"] = required(SIGNED_GRUB).path.read_bytes()
    files["EFI/debian/grub.cfg"] = GRUB_CONFIG
    guest = Guest(node, host_packages, tmp_path, write_efi_disk(tmp_path / "base", files, size_mb=32), is_uefi=True)
    guest.fleet(f"instance start {guest.name} --wait")  # libvirt makes its UEFI variables
    guest.fleet(f"instance stop {guest.uuid} --force --wait")

    imported = guest.fleet(guest.importing)
    guest.fleet(f"instance start {guest.name} --wait")

    assert not [setting for setting in imported["dropped"] if "UEFI" in setting]
    wait_until(lambda: ":~# " in node.console_log(guest.name), seconds=WORK_SECONDS_MAX, what="the prompt")
    with node.attach(guest.name) as terminal:
        terminal.expect(b"Ctrl-]")
        terminal.press(b"cat /sys/class/net/eth0/address\r")
        terminal.expect(guest.mac.encode())


def test_adopted_guest_is_replaced_until_its_successor_is_deleted(node, halting):
    guest = halting()
    guest.domain.setAutostart(1)
    guest.fleet(f"instance update {guest.name} --tag role=mail")
    content = guest.disk.read_bytes()
    preview = guest.run(f"{guest.importing} --dry-run --exit-code")
    assert (preview.returncode, guest.is_untouched()) == (0, True), preview.stdout + preview.stderr
    assert f"{guest.name}-adopted" in preview.stdout

    imported = guest.fleet(guest.importing)

    assert (imported["name"], imported["state"], imported["mac_addresses"]) == (guest.name, "stopped", [guest.mac])
    assert f"the tags of instance {guest.name}" in imported["dropped"]
    assert (guest.disk.read_bytes(), guest.domain.autostart()) == (content, 0)
    assert "has replaced this adopted guest" in guest.refusal(f"instance start {guest.name}-adopted")
    assert "has replaced this adopted guest" in guest.refusal(guest.importing.replace(guest.name, "again"))
    guest.fleet(f"snapshot create {guest.name} --name copy --wait")
    guest.fleet("snapshot export copy copy.qcow2")
    node.caller.snapshots.delete("copy")
    subprocess.run(["qemu-img", "compare", guest.disk, guest.folder / "copy.qcow2"], check=True)

    node.caller.instances.delete(imported["uuid"]).wait()
    guest.fleet(f"instance start {guest.name}-adopted --wait")
    assert guest.domain.isActive()


def test_running_guest_is_refused_even_with_force(halting):
    guest = halting()
    guest.fleet(f"instance start {guest.name} --wait")

    assert f"fleet instance stop {guest.uuid}" in guest.refusal(f"{guest.importing} --force")
    assert guest.is_untouched()


def test_xml_with_the_uuid_cannot_name_another_file(node, halting):
    guest = halting()
    other = node.host.state / "other.qcow2"
    other.write_bytes(guest.disk.read_bytes())
    guest.xml.write_text(guest.xml.read_text().replace(str(guest.disk), str(other)))

    assert "write it again with `virsh dumpxml" in guest.refusal(guest.importing)
    assert guest.is_untouched()


def test_xml_of_a_guest_that_is_not_adopted_stays_in_its_folder(halting):
    guest = halting()
    guest.xml.write_text(guest.xml.read_text().replace(guest.uuid, str(uuid4())))

    assert "--disk-file vda=PATH" in guest.refusal(guest.importing)


@pytest.mark.parametrize(
    ("backing_store", "is_read"),
    [
        ("<backingStore type='file'><format type='raw'/><source file='{base}'/><backingStore/></backingStore>", True),
        ("<backingStore type='file'><format type='raw'/><source file='{base}2'/><backingStore/></backingStore>", False),
        ("<backingStore/>", False),
    ],
    ids=["same", "other", "none"],
)
def test_backing_file_is_read_only_if_the_guest_gets_it(halting, backing_store, is_read):
    guest = halting(backing_store=backing_store)

    problems = guest.fleet(f"{guest.importing} --dry-run")["problems"]

    assert ["backing file" in problem for problem in problems] == ([] if is_read else [True])


def test_paths_count_only_on_the_host_of_the_guest(node, halting, monkeypatch):
    guest = halting()
    monkeypatch.setattr(adopted, "boot_id", lambda: "of another host")
    described = read_guest(guest.xml)

    (disk,) = adopted.AdoptedGuest.described_by(node.caller, described).with_own_disks(described, ()).disks

    assert isinstance(disk.data, Unavailable)
    assert f"it is on node {NODE}" in disk.data.problem
