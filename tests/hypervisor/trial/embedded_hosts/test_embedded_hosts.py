"""Hosts with a libvirtd of their own and real guests, with nothing installed."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.model.networks.interfaces import Interface
from fleet.trial.embedded_hosts import machine, packages
from fleet.trial.embedded_hosts.nodes import check_folders
from fleet.trial.embedded_hosts.packages import fetch
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.hypervisor.conftest import STOP_SECONDS_MAX, LibvirtHost, TinyImage
from tests.servers import free_port

pytestmark = pytest.mark.system

UUID = "6b7e0000-0000-4000-8000-000000000001"
BOOT_SECONDS_MAX = 120  # a second or two on a quiet machine takes many times as long on a busy one
STRANGER = 61234  # no such user exists

# No kernel and started paused, so it uses no CPU time.
PAUSED_GUEST = """
<domain type='qemu'>
  <name>paused</name><uuid>{uuid}</uuid><memory unit='MiB'>16</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>{devices}</devices>
</domain>
"""
TPM = "<tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>"
TINY_GUEST = """
<domain type='qemu' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>
  <name>tiny</name><uuid>{uuid}</uuid><memory unit='MiB'>96</memory>
  <os>
    <type arch='x86_64' machine='q35'>hvm</type>
    <kernel>{image.kernel}</kernel><initrd>{image.initramfs}</initrd>
    <cmdline>console=ttyS0 quiet no_timer_check</cmdline>
  </os>
  <features><acpi/></features>
  <devices>
    <disk type='file'><driver name='qemu' type='qcow2'/><source file='{folder}/disk.qcow2'/><target dev='vda'/></disk>
    <disk type='file'>
      <driver name='qemu' type='raw'/><source file='{folder}/seed.iso'/><target dev='vdb'/><readonly/>
    </disk>
    <serial type='pty'><log file='{folder}/console.log' append='on'/></serial>
    <controller type='usb' model='none'/>
  </devices>
  <qemu:commandline>
    <qemu:arg value='-netdev'/>
    <qemu:arg value='user,id=net,hostfwd=tcp:127.0.0.1:{ssh}-:22,hostfwd=tcp:127.0.0.1:{http}-:80'/>
    <qemu:arg value='-device'/>
    <qemu:arg value='virtio-net-pci,netdev=net,addr=0x1e'/>
  </qemu:commandline>
</domain>
"""


def wait_until(ready: Callable[[], Any], seconds: float = 30) -> None:
    deadline = time.monotonic() + seconds
    while not ready():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def processes_of(host: LibvirtHost) -> list[int]:
    """Return all processes of a host, guests included."""
    found = [host.process.pid]
    for pid in found:
        children = Path(f"/proc/{pid}/task/{pid}/children")
        found += map(int, children.read_text().split())
    return found


def start_paused_guest(host: LibvirtHost, devices: str = "") -> None:
    (host.state / "guest.xml").write_text(PAUSED_GUEST.format(uuid=UUID, devices=devices))
    host.run(["virsh", "create", "--paused", "guest.xml"])


def test_guest_boots_with_its_seed_and_stops_at_power_button(
    libvirt_host: LibvirtHost, tiny_image: TinyImage, tmp_path: Path
) -> None:
    key, ssh, http = tmp_path / "key", free_port(), free_port()
    libvirt_host.run(["dropbearkey", "-t", "ed25519", "-f", key])
    shown = libvirt_host.run(["dropbearkey", "-y", "-f", key]).stdout
    [public] = [line for line in shown.splitlines() if line.startswith("ssh-ed25519")]
    script = "#!/usr/bin/env bash\necho written >/data/note\n"
    disk = seed(uuid=UUID, name="hello", ssh_keys=[public], user_data=script, mac_addresses=[])
    (tmp_path / "seed.iso").write_bytes(disk)
    libvirt_host.run(["qemu-img", "create", "-q", "-f", "qcow2", tmp_path / "disk.qcow2", "1G"])
    domain = TINY_GUEST.format(uuid=UUID, image=tiny_image, folder=tmp_path, ssh=ssh, http=http)
    (tmp_path / "guest.xml").write_text(domain)
    libvirt_host.run(["virsh", "create", tmp_path / "guest.xml"])
    console = tmp_path / "console.log"

    wait_until(lambda: "eth0 has the address" in console.read_text(), BOOT_SECONDS_MAX)

    assert console.read_text().startswith("FLEET-UP")
    with urllib.request.urlopen(f"http://127.0.0.1:{http}/", timeout=BOOT_SECONDS_MAX) as page:
        assert {"hello", UUID} <= set(page.read().decode().replace("<", " ").replace(">", " ").split())
    wait_until(lambda: "the user data ended with status 0" in console.read_text(), BOOT_SECONDS_MAX)
    wait_until(lambda: "hello:~# " in console.read_text(), BOOT_SECONDS_MAX)
    commands = "hostname; df /data | grep -c vda; cat /data/note"
    login = ["dbclient", "-y", "-y", "-i", key, "-p", str(ssh), "root@127.0.0.1", commands]
    assert libvirt_host.run(login, timeout=BOOT_SECONDS_MAX).stdout.split() == ["hello", "1", "written"]

    libvirt_host.run(["virsh", "shutdown", "tiny"])

    wait_until(lambda: "tiny" not in libvirt_host.run(["virsh", "list", "--name"]).stdout, BOOT_SECONDS_MAX)


def test_tiny_applies_fixed_addresses_to_the_interface_with_their_mac(
    libvirt_host: LibvirtHost, tiny_image: TinyImage, tmp_path: Path
) -> None:
    fixed = Interface(
        mac="52:54:00:00:00:01",  # YAML puts this one in quotes
        addresses=("198.51.100.7/24", "2001:db8::7/64"),
        gateways=("203.0.113.1", "2001:db8::1"),
        dns=("198.51.100.53",),
        search=("a.example", "b.example"),
    )
    leased = Interface(mac="52:54:00:12:34:56")
    script = """#!/bin/sh
    until grep -q 10.0.2.3 /etc/resolv.conf; do sleep 0.1; done
    ip -o address; ip route; ip -6 route; cat /etc/resolv.conf; echo clients: $(pidof udhcpc | wc -w)
    """
    disk = seed(
        uuid=UUID,
        name="db",
        ssh_keys=[],
        user_data=script,
        mac_addresses=[fixed.mac, leased.mac],
        interfaces=[fixed, leased],
        gateway_routes=True,
    )
    (tmp_path / "seed.iso").write_bytes(disk)
    libvirt_host.run(["qemu-img", "create", "-q", "-f", "qcow2", tmp_path / "disk.qcow2", "1G"])
    # The guest finds this card second, while the seed lists it first.
    card = f"<interface type='user'><mac address='{fixed.mac}'/><model type='virtio'/></interface>"
    domain = TINY_GUEST.format(uuid=UUID, image=tiny_image, folder=tmp_path, ssh=free_port(), http=free_port())
    domain = domain.replace("addr=0x1e", f"addr=0x1e,mac={leased.mac}")
    (tmp_path / "guest.xml").write_text(domain.replace("<devices>", f"<devices>{card}"))
    console = tmp_path / "console.log"

    libvirt_host.run(["virsh", "create", tmp_path / "guest.xml"])
    try:
        wait_until(lambda: "the user data ended" in console.read_text(), BOOT_SECONDS_MAX)
        wait_until(lambda: "has the address 2001:db8::7" in console.read_text(), BOOT_SECONDS_MAX)
    finally:
        libvirt_host.run(["virsh", "destroy", "tiny"])

    shown = " ".join(console.read_text().split())
    for expected in (
        "eth1 inet 198.51.100.7/24",
        "eth1 inet6 2001:db8::7/64",
        "default via 203.0.113.1 dev eth1 metric 100",
        "default via 2001:db8::1 dev eth1 metric 1024",
        "default via 10.0.2.2 dev eth0 metric 200",
        "nameserver 198.51.100.53",
        "search a.example b.example",
        "clients: 1",
    ):
        assert expected in shown


@pytest.mark.soak
def test_tiny_links_data_disks_by_serial_while_they_come_and_go(
    libvirt_host: LibvirtHost, tiny_image: TinyImage, tmp_path: Path
) -> None:
    script = """#!/bin/sh
    while sleep 0.2; do echo disks: $(for link in /dev/disk/by-id/*; do
      echo "${link##*/}=$(($(blockdev --getsz $link) / 2048))"
    done).; done
    """
    (tmp_path / "seed.iso").write_bytes(seed(uuid=UUID, name="db", ssh_keys=[], user_data=script, mac_addresses=[]))
    libvirt_host.run(["qemu-img", "create", "-q", "-f", "qcow2", tmp_path / "disk.qcow2", "1G"])
    longest = "logs-with-a-long-nam"
    for name, size_mb in (("data", 2), (longest, 3)):
        (tmp_path / name).write_bytes(bytes(size_mb * 2**20))
    # The guest finds this disk before its root disk.
    devices = f"""
    <disk type='file'>
      <source file='{tmp_path}/data'/><target dev='vdc'/><serial>data</serial><address type='pci' bus='1'/>
    </disk>
    <controller type='pci' model='pcie-root-port' index='6'/>
    """
    domain = TINY_GUEST.format(uuid=UUID, image=tiny_image, folder=tmp_path, ssh=free_port(), http=free_port())
    (tmp_path / "guest.xml").write_text(domain.replace("<devices>", f"<devices>{devices}"))

    def expect(links: str) -> None:
        wait_until(lambda: f"disks: {links}." in (tmp_path / "console.log").read_text(), BOOT_SECONDS_MAX)

    libvirt_host.run(["virsh", "create", tmp_path / "guest.xml"])
    try:
        expect("virtio-data=2")
        libvirt_host.run(["virsh", "attach-disk", "tiny", tmp_path / longest, "vdd", "--serial", longest])
        expect(f"virtio-data=2 virtio-{longest}=3")
        libvirt_host.run(["virsh", "detach-disk", "tiny", "vdc"])
        expect(f"virtio-{longest}=3")
    finally:
        libvirt_host.run(["virsh", "destroy", "tiny"])
    assert not any((tmp_path / "data").read_bytes())


def test_libvirtd_comes_back_after_crash_and_finds_its_guests(libvirt_host: LibvirtHost) -> None:
    start_paused_guest(libvirt_host)

    libvirt_host.kill_libvirtd()

    status = libvirt_host.run(["virsh", "-c", libvirt_host.uri, "qemu-monitor-command", "paused", "query-status"])
    assert json.loads(status.stdout)["return"]["status"] == "prelaunch"
    libvirt_host.run(["virsh", "destroy", "paused"])


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_host_stops_all_its_processes_and_can_restart(
    number: signal.Signals, host_packages: Path, hosts_folder: Path
) -> None:
    services = {hosts_folder / "service.log": ["sh", "-c", "setsid sleep 1000 & wait"]}
    host = LibvirtHost(host_packages, hosts_folder / "host-a", services)
    start_paused_guest(host)
    uuid = host.run(["virsh", "capabilities"]).stdout.partition("</uuid>")[0]
    pids = processes_of(host)
    assert len(pids) == 7  # the host, its init, two daemons, two of the service, the guest

    host.process.send_signal(number)

    assert host.process.wait(STOP_SECONDS_MAX) == (0 if number == signal.SIGTERM else -number)
    wait_until(lambda: not [pid for pid in pids if Path(f"/proc/{pid}").exists()])
    assert not host.answers()
    again = LibvirtHost(host_packages, hosts_folder / "host-a")
    assert again.run(["virsh", "capabilities"]).stdout.partition("</uuid>")[0] == uuid
    assert again.run(["virsh", "list", "--all", "--name"]).stdout.split() == []
    again.stop()


def test_only_service_that_ignores_sigterm_is_killed(host_packages: Path, hosts_folder: Path) -> None:
    deaf, log = hosts_folder / "deaf.log", hosts_folder / "host-a.log"
    command = ["sh", "-c", "trap '' TERM; echo ready; while :; do sleep 1; done"]
    host = LibvirtHost(host_packages, hosts_folder / "host-a", {deaf: command})
    wait_until(lambda: deaf.exists() and deaf.read_text())
    host.run(["virsh", "list"])  # libvirtd listens before it has examined QEMU, and cannot stop in between

    host.stop()

    ended = {line.partition(" ")[2] for line in log.read_text().splitlines()}
    assert ended == {
        "sh ended with status -9: ready",
        "libvirtd ended with status 0",
        "virtlogd ended with status 0",
    }


def test_services_find_binding_and_are_started_again(host_packages: Path, hosts_folder: Path) -> None:
    log = hosts_folder / "service.log"
    code = (
        "import shutil, sys; sys.path.append('/usr/lib/python3/dist-packages'); import libvirt; "
        "print(libvirt.open().getType(), shutil.which('qemu-img'))"
    )
    host = LibvirtHost(host_packages, hosts_folder / "host-a", {log: [sys.executable, "-c", code]})

    wait_until(lambda: log.exists() and log.read_text().count("QEMU /usr/bin/qemu-img") >= 2)

    host.stop()


def test_host_runs_guests_with_a_tpm_and_a_long_state_path(host_packages: Path, hosts_folder: Path) -> None:
    folder = hosts_folder / ("long" * 50)
    folder.mkdir()
    host = LibvirtHost(host_packages, folder / "host-a")

    start_paused_guest(host, TPM)

    assert (host.state / "etc/var/lib/swtpm-localca/signkey.pem").exists()  # not the machine's own authority
    host.stop()


@pytest.mark.skipif(os.geteuid() != 0, reason="the other tests run as an ordinary user already")
def test_unprivileged_user_can_run_guests_with_a_tpm(
    host_packages: Path, hosts_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Copy the packages and the program, which the other user cannot read. Use the distribution's interpreter.
    program, unpacked = hosts_folder / "machine.py", hosts_folder / "packages"
    shutil.copy(machine.__file__, program)
    shutil.copytree(host_packages / "root", unpacked / "root", symlinks=True)
    for folder in (hosts_folder, hosts_folder / "hosts"):
        folder.mkdir(exist_ok=True)
        os.chown(folder, STRANGER, STRANGER)
    monkeypatch.setattr(machine, "__file__", str(program))
    monkeypatch.setattr(sys, "executable", "/usr/bin/python3")
    monkeypatch.setenv("TMPDIR", str(hosts_folder))  # for swtpm_setup
    user = ["setpriv", f"--reuid={STRANGER}", f"--regid={STRANGER}", "--clear-groups"]
    host = LibvirtHost(unpacked, hosts_folder / "hosts/host-a", wrapper=user)

    start_paused_guest(host, TPM)

    assert {Path(f"/proc/{pid}").stat().st_uid for pid in processes_of(host)} == {STRANGER}
    host.stop()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can use another user's closed folder")
def test_root_is_refused_in_private_folder_of_other_user(tmp_path: Path) -> None:
    home = tmp_path / "home"
    home.mkdir(mode=0o700)
    check_folders(home / "var")

    os.chown(home, STRANGER, STRANGER)

    with pytest.raises(CannotRunHosts, match="start this as its owner, not as root"):
        check_folders(home / "var")


def test_interrupted_download_restarts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    filled: list[str] = []

    def fill(folder: Path, _report: object, _extras: object) -> None:
        folder.mkdir()
        (folder / "half").touch()
        if not filled:
            filled.append("half")
            raise KeyboardInterrupt
        filled.append("whole")
        (folder / "whole").touch()

    monkeypatch.setattr(packages, "fill", fill)
    monkeypatch.setattr(packages, "check_binding", lambda _root: None)
    with pytest.raises(KeyboardInterrupt):
        fetch(tmp_path, print)

    ready = fetch(tmp_path, print)

    assert (ready / "whole").exists()
    assert [path for path in tmp_path.iterdir() if path.is_dir()] == [ready]
    assert fetch(tmp_path, print) == ready
    assert filled == ["half", "whole"]


def test_refused_user_namespaces_are_named_with_setting() -> None:
    code = "from fleet.trial.embedded_hosts.requirements import check_machine; check_machine()"
    # The limit is set only inside a separate user namespace.
    refuse = "echo 0 >/proc/sys/user/max_user_namespaces && exec "
    command = ["unshare", "-Ur", "sh", "-c", refuse + '"$@"', "sh", sys.executable, "-c", code]

    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert "refuses user namespaces" in done.stderr
    assert "sysctl -w user.max_user_namespaces=" in done.stderr
