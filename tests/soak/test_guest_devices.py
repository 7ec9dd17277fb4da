"""A guest without virtio, and the changes of its hardware. The guest gives the results."""

import time
from dataclasses import replace
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.model.board import BOARD_VERSION
from fleet.model.disks import Disk
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import GUEST, UUID, Node
from tests.hypervisor.libvirt_driver import marked_pool, open_driver, put_tiny, remove_domains
from tests.support.guests.general_tiny import general_tiny
from tests.support.guests.ssh_guest import SshGuest, new_key

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

hosts = libvirt_rig.hosts

ZONE = "Asia/Kolkata"
SERIAL = "VMware-56 4d, <a> & 'b'"
APPLIANCE = {"os": "windows", "disk_bus": "sata", "nic_model": "e1000e", "clock": ZONE, "serial": SERIAL}
LOGS = Disk("logs", 1)
FIND_LOGS = "$(grep -l logs /sys/block/sd*/device/vpd_pg80 | cut -d/ -f4)"
CARD = "basename $(readlink /sys/class/net/eth0/device/driver)"
CARD_SLOT = "readlink -f /sys/class/net/eth0/device | grep -o '0000:[0-9a-f:.]*' | tail -1"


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
