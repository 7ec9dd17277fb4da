"""A guest without virtio through the driver's operations, and one with a real agent. The guest gives the results."""

import re
import time
from dataclasses import replace
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from fleet.hypervisor.contract import DiskMoveSpec, Grace, MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.hypervisor.libvirt.guest import shutdown
from fleet.hypervisor.libvirt.guest.freeze import has_connected_agent
from fleet.model.base.units import GIB
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.board import BOARD_VERSION
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.image import Firmware
from fleet.model.instances.sizes import Size
from fleet.model.networks.network import NETWORKS_MAX
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor import libvirt_rig
from tests.hypervisor.conftest import TinyImage
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID, Node
from tests.hypervisor.libvirt_driver import marked_pool, open_driver, put_firmware, put_tiny, remove_domains
from tests.hypervisor.snapshot_files import take_snapshot
from tests.servers import wait_until
from tests.support.guests.general_tiny import START_AGENT, general_tiny
from tests.support.guests.ssh_guest import SshGuest, new_key

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

hosts = libvirt_rig.hosts

FORK = UUID[:-1] + "9"
ZONE = "Asia/Kolkata"
SERIAL = "VMware-56 4d, <a> & 'b'"
APPLIANCE = {"os": "windows", "disk_bus": "sata", "nic_model": "e1000e", "clock": ZONE, "serial": SERIAL}
LOGS = Disk("logs", 1)
FIND_LOGS = "$(grep -l logs /sys/block/sd*/device/vpd_pg80 | cut -d/ -f4)"
CARD = "basename $(readlink /sys/class/net/eth0/device/driver)"
CARD_SLOT = "readlink -f /sys/class/net/eth0/device | grep -o '0000:[0-9a-f:.]*' | tail -1"
IGNORE_BUTTON = "rm /etc/acpi/PWRF/00000080"


@pytest.fixture
def nodes(hosts, tmp_path):
    made = []
    for host in hosts:
        folder = tmp_path / host.state.name
        driver = open_driver(host.uri, folder, migration_uri=host.uri, bulk=marked_pool(folder / "bulk"))
        made.append(Node(host, driver, folder))
    yield made
    for log in tmp_path.glob("*/guests/*/console.log"):
        print(log.read_text(errors="replace"))  # pytest shows it after a failure
    for host in hosts:
        remove_domains(import_libvirt()[0].open(host.uri))


@pytest.fixture
def key(hosts_folder):
    return new_key(hosts_folder)  # its path is short enough for the socket of SSH


@pytest.fixture
def plain(nodes, key, host_packages):
    [image, _] = [put_tiny(general_tiny(host_packages), node.folder) for node in nodes]
    ssh_keys = (key.with_suffix(".pub").read_text().strip(),)
    return replace(GUEST, memory_mb=192, boot=image, ssh_keys=ssh_keys, board_version=BOARD_VERSION)


def with_hardware(spec, **hardware):
    return replace(spec, request={"virtual_hardware": hardware})


def log_in(node, key, uuid=UUID, name="web"):
    return SshGuest(lambda: {"name": name, "uuid": uuid, "ports": node.driver.guest(uuid).ports}, key, multiplexed=True)


def write(guest, disk, text):
    guest.run(f"echo {text} | dd of=/dev/{disk} bs=512 seek=9 conv=sync,fsync")


def read(guest, disk):
    return guest.run(f"dd if=/dev/{disk} bs=512 skip=9 count=1 iflag=direct | head -1")


def disks(guest):
    return guest.run("cd /sys/block && ls -d sd* sr* vd* 2>/dev/null; true").split()


def sockets(guest):
    return len(set(guest.run("cat /sys/devices/system/cpu/cpu?/topology/physical_package_id").split()))


def clock_error_seconds(guest, zone):
    shown = guest.run("cd /sys/class/rtc/rtc0 && echo $(cat date time)")
    return abs(datetime.fromisoformat(shown).replace(tzinfo=ZoneInfo(zone)).timestamp() - time.time())


def test_guest_sees_its_hardware_and_each_change_at_its_next_start(nodes, key, plain):
    node = nodes[0]
    spec = replace(plain, cpus=2, data_disks=(LOGS,))
    node.driver.create(with_hardware(spec, **APPLIANCE))
    guest = log_in(node, key)  # so its seed and its card work

    assert disks(guest) == ["sda", "sdb", "sr0"]
    assert guest.run(CARD) == "e1000e"
    assert guest.run("cat /sys/class/dmi/id/product_serial") == SERIAL
    assert guest.run("cat /sys/class/dmi/id/product_uuid") == UUID
    assert clock_error_seconds(guest, ZONE) < 600
    assert (guest.run("nproc"), sockets(guest)) == ("2", 1)
    assert guest.run("ls /sys/bus/acpi/devices | grep -c QEMUVGID") == "1"
    slot = guest.run(CARD_SLOT)
    write(guest, FIND_LOGS, "kept")
    assert not node.driver.put_virtual_hardware(spec)

    node.driver.stop(UUID)
    assert node.driver.put_virtual_hardware(spec)
    node.driver.start(UUID)
    guest.connect()
    assert disks(guest) == ["vda", "vdb", "vdc"]
    assert (guest.run(CARD), guest.run(CARD_SLOT)) == ("virtio_net", slot)
    assert guest.run("cat /sys/class/dmi/id/product_serial") == ""
    assert clock_error_seconds(guest, "UTC") < 600
    assert read(guest, "disk/by-id/virtio-logs") == "kept"

    node.driver.stop(UUID)
    assert node.driver.put_virtual_hardware(with_hardware(spec, disk_bus="sata", nic_model="vmxnet3"))
    node.driver.start(UUID)
    guest.connect()
    assert (guest.run(CARD), guest.run(CARD_SLOT)) == ("vmxnet3", slot)
    assert read(guest, FIND_LOGS) == "kept"


@pytest.mark.parametrize("card", ["e1000e", "vmxnet3"])
def test_running_guest_keeps_its_sata_disks(nodes, key, plain, card):
    a, b = nodes
    spec = with_hardware(replace(plain, data_disks=(LOGS,)), **APPLIANCE | {"nic_model": card})
    a.driver.create(spec)
    guest = log_in(a, key)
    boot = guest.run("cat /proc/sys/kernel/random/boot_id")
    write(guest, FIND_LOGS, "first")

    added = Disk("added", 1)
    assert a.driver.add_disk(UUID, added)
    wait_until(lambda: "vda" in disks(guest), seconds=SECONDS_MAX, what="the added disk on virtio")
    with pytest.raises(HypervisorError, match="SATA cannot be unplugged"):
        a.driver.release_disk(UUID, LOGS.name)
    a.driver.release_disk(UUID, added.name)
    a.driver.delete_disk(UUID, added)

    a.driver.resize(UUID, Size(1, spec.memory_mb, 2))
    assert a.driver.sizes(UUID).current.disk_gb == 2
    moved = replace(LOGS, pool="bulk")
    a.driver.move_disk(DiskMoveSpec(uuid=UUID, disk=moved))
    assert a.driver.settle_disk_move(UUID, LOGS.name) == "bulk"
    a.driver.confirm_disk_move(UUID, LOGS.name, "bulk")
    a.driver.discard_spare(UUID, LOGS.name, LOGS.pool)
    assert sum(a.driver.counters()[UUID].written_bytes.values()) > 0

    b.driver.receive(replace(spec, disk_gb=2, data_disks=(moved,)))
    a.driver.migrate(MigrationSpec(UUID, b.endpoint))
    b.driver.save(UUID, no_progress, never)
    b.driver.start(UUID)

    guest = log_in(b, key)
    assert guest.run("cat /proc/sys/kernel/random/boot_id") == boot
    assert read(guest, FIND_LOGS) == "first"
    b.driver.reboot(UUID)
    wait_until(lambda: b.driver.console(UUID, 0, 10**6).content.count(b"FLEET-UP"), seconds=SECONDS_MAX, what="a boot")
    guest.connect()
    assert sorted(map(int, guest.run("cat /sys/block/sd?/size").split())) == [GIB // 512, 2 * GIB // 512]


def test_fork_restore_and_rescue_have_the_data_of_sata_disks(nodes, key, plain, host_packages):
    node = nodes[0]
    driver = node.driver
    spec = with_hardware(replace(plain, data_disks=(LOGS,)), **APPLIANCE)
    driver.create(spec)
    guest = log_in(node, key)
    write(guest, FIND_LOGS, "saved")
    snapshot = take_snapshot(driver, UUID, (ROOT, LOGS.name))
    write(guest, FIND_LOGS, "forked")
    fork = replace(spec, uuid=FORK, name="fork")
    driver.copy_disk(UUID, fork, no_progress, never)
    driver.stop(UUID)

    driver.create(fork)
    assert read(log_in(node, key, FORK, "fork"), FIND_LOGS) == "forked"
    driver.delete(FORK)

    driver.install_disk(replace(spec, own_disk=True), snapshot, no_progress, never, replaces=True)
    driver.start(UUID)
    guest.connect()
    assert read(guest, FIND_LOGS) == "saved"
    assert guest.run("cat /sys/class/dmi/id/product_uuid /sys/class/dmi/id/product_serial") == f"{UUID}\n{SERIAL}"
    driver.stop(UUID)

    only_virtio = put_tiny(TinyImage(host_packages / "vmlinuz", host_packages / "initramfs"), node.folder)
    driver.rescue(replace(spec, boot=only_virtio, data_disks=()), no_progress, never)
    guest.connect()
    names = "ls /dev/disk/by-id"
    wait_until(lambda: guest.run(names).split() == ["virtio-logs", "virtio-root"], seconds=SECONDS_MAX, what="disks")
    assert read(guest, "disk/by-id/virtio-logs") == "saved"
    assert driver.sizes(UUID).current.disk_gb == 1


@pytest.mark.parametrize("firmware", Firmware)
def test_guest_can_use_all_its_e1000e_cards(nodes, plain, host_packages, firmware):
    """Each `user` network gives the guest the same address, so SSH could be answered through the wrong card."""
    node = nodes[0]
    put_firmware(host_packages, node.folder)
    spec = replace(plain, memory_mb=384, boot=replace(plain.boot, firmware=firmware), networks=("user",) * NETWORKS_MAX)
    node.driver.create(with_hardware(spec, **APPLIANCE))

    def cards_with_address():
        return set(re.findall(rb"eth(\d+) has the address", node.driver.console(UUID, 0, 10**6).content))

    wait_until(lambda: len(cards_with_address()) == NETWORKS_MAX, seconds=SECONDS_MAX, what="a lease for each card")
    assert b"web:~#" in node.driver.console(UUID, 0, 10**6).content  # its name is on the seed, a SATA CD-ROM


def start_agent(node, guest):
    guest.run(START_AGENT)
    domain = import_libvirt()[0].open(node.host.uri).lookupByUUIDString(UUID)
    wait_until(lambda: has_connected_agent(domain), seconds=SECONDS_MAX, what="the agent")


def boots(node):
    return node.driver.console(UUID, 0, 10**6).content.count(b"FLEET-UP")


def refuse_cut(cause):
    pytest.fail(f"the power was to be cut: {cause}")


def test_agent_reboots_and_stops_a_guest_that_ignores_the_button(nodes, key, plain):
    node = nodes[0]
    node.driver.create(plain)
    guest = log_in(node, key)
    guest.run(IGNORE_BUTTON)
    start_agent(node, guest)

    node.driver.reboot(UUID, grace=Grace(SECONDS_MAX, refuse_cut))
    wait_until(lambda: boots(node) == 2, seconds=SECONDS_MAX, what="the second boot")
    guest.connect()
    guest.run(IGNORE_BUTTON)
    start_agent(node, guest)
    node.driver.stop(UUID, grace=Grace(SECONDS_MAX, refuse_cut))

    assert node.states() == {UUID: DomainState.SHUT_OFF}
    assert boots(node) == 2


def test_shutdown_of_the_host_asks_the_agent_too(nodes, key, plain):
    node = nodes[0]
    node.driver.create(plain)
    guest = log_in(node, key)
    guest.run(IGNORE_BUTTON)
    start_agent(node, guest)

    node.host.run(["virsh", "shutdown", UUID], timeout=SECONDS_MAX)  # as libvirt-guests does

    wait_until(lambda: node.states() == {UUID: DomainState.SHUT_OFF}, seconds=SECONDS_MAX, what="the shutdown")


@pytest.mark.parametrize(
    ("breakage", "patience_seconds"),
    [
        pytest.param("kill -STOP $(cat /run/agent.pid)", 3600, id="hangs"),
        pytest.param("rm /sbin/shutdown", 3600, id="refuses"),
        pytest.param("echo '#!/bin/sh' >/sbin/shutdown", 3, id="does nothing"),
    ],
)
def test_button_stops_a_guest_whose_agent_fails(nodes, key, plain, monkeypatch, breakage, patience_seconds):
    monkeypatch.setattr(shutdown.ShutdownRequests, "patience_seconds", patience_seconds)
    node = nodes[0]
    node.driver.create(plain)
    guest = log_in(node, key)
    start_agent(node, guest)
    guest.run(breakage)

    node.driver.stop(UUID, grace=Grace(25, refuse_cut))

    assert node.states() == {UUID: DomainState.SHUT_OFF}
