"""SATA on real QEMU, with guests that are only a boot sector. `soak/test_guest_devices.py` asks a Linux guest."""

import json
import re
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from fleet.hypervisor.contract import MigrationSpec
from fleet.hypervisor.libvirt.connection import import_libvirt
from fleet.model.data_disks import DATA_DISKS_MAX
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.board import BOARD_VERSION
from fleet.model.image import ImageFormat
from fleet.model.instances.sizes import Size
from fleet.model.networks.network import NETWORKS_MAX
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor import libvirt_rig
from tests.hypervisor.host_pair import SECONDS_MAX, Node
from tests.hypervisor.libvirt_driver import marked_pool, move_root, open_driver
from tests.hypervisor.single_guest import EMPTY, UUID
from tests.hypervisor.snapshot_files import take_snapshot
from tests.servers import wait_until
from tests.support.guests.cdroms import boot_cdrom, boot_disk, put_image

pytestmark = pytest.mark.system

hosts = libvirt_rig.hosts
uris = libvirt_rig.uris

LOGS = Disk("logs", 1)
NETWORKS = tuple(f"net{number}" for number in range(NETWORKS_MAX))


@pytest.fixture
def nodes(hosts, uris, tmp_path):
    made = []
    for host in hosts:
        folder = tmp_path / host.state.name
        networks = ",".join(f"{name}=user" for name in NETWORKS)
        pool = marked_pool(folder / "bulk")
        made.append(
            Node(host, open_driver(host.uri, folder, migration_uri=host.uri, networks=networks, bulk=pool), folder)
        )
    return made


@pytest.fixture
def node(nodes):
    return nodes[0]


@pytest.fixture
def installed(nodes):
    system = put_image("system", boot_disk("disk"), *(node.folder for node in nodes), kind=ImageFormat.RAW)
    return replace(EMPTY, memory_mb=32, boot=system, board_version=BOARD_VERSION)


def on(bus, spec, **hardware):
    return replace(spec, request={**spec.request, "virtual_hardware": {"disk_bus": bus, **hardware}})


def domain_of(node):
    return import_libvirt()[0].open(node.host.uri).lookupByUUIDString(UUID)


def ask_qemu(node, command, **arguments):
    request = json.dumps({"execute": command, "arguments": arguments})
    return json.loads(import_libvirt()[1].qemuMonitorCommand(domain_of(node), request, 0))["return"]


def count_in_qemu(node, device):
    return sum(child["type"] == f"child<{device}>" for child in ask_qemu(node, "qom-list", path="/machine/peripheral"))


def await_boots(node, *expected):
    def boots():
        return re.findall(r"\[(\w+)\]", node.driver.console(UUID, 0, 100_000).content.decode(errors="replace"))

    wait_until(lambda: len(boots()) >= len(expected), seconds=SECONDS_MAX, what=f"the boots {expected}")
    assert boots() == list(expected)


def restart_as(node, spec):
    node.driver.stop(UUID, force=True)
    assert node.driver.put_virtual_hardware(spec)
    node.driver.start(UUID)


def card_addresses(node):
    return [
        address.attrib for address in ET.fromstring(domain_of(node).XMLDesc()).iterfind("devices/interface/address")
    ]


@pytest.mark.parametrize("card", ["e1000e", "vmxnet3"])
def test_guest_with_all_disks_and_cards_boots_on_each_bus(node, installed, card):
    disks = tuple(Disk(f"data{number}", 1) for number in range(DATA_DISKS_MAX))
    spec = replace(installed, data_disks=disks, networks=NETWORKS)
    on_sata = on("sata", spec, nic_model=card, drives=True)
    node.driver.create(on_sata)
    await_boots(node, "disk")
    assert [count_in_qemu(node, device) for device in ("ide-hd", "ide-cd", card)] == [9, 3, NETWORKS_MAX]
    addresses = card_addresses(node)
    assert [int(address["bus"], 16) for address in addresses[:8]] == list(range(1, 9))  # as with virtio

    restart_as(node, spec)
    await_boots(node, "disk", "disk")
    assert [count_in_qemu(node, device) for device in ("ide-hd", "ide-cd", "virtio-blk-pci")] == [0, 0, 10]
    assert card_addresses(node) == addresses

    restart_as(node, on_sata)
    await_boots(node, "disk", "disk", "disk")
    assert len(node.driver.guest(UUID).sata_disks) == 9


def test_added_disk_stays_on_virtio_until_the_bus_changes(nodes, node, installed):
    spec = on("sata", installed)
    node.driver.create(spec)
    await_boots(node, "disk")
    assert node.driver.add_disk(UUID, LOGS)
    spec = replace(spec, data_disks=(LOGS,))

    restart_as(node, spec)
    await_boots(node, "disk", "disk")
    assert node.driver.guest(UUID).sata_disks == (ROOT,)
    nodes[1].driver.create(replace(spec, virtio_disks=(LOGS.name,)))  # as an evacuation does
    await_boots(nodes[1], "disk")
    assert count_in_qemu(nodes[1], "virtio-blk-pci") == 1

    restart_as(node, on("virtio", spec))
    restart_as(node, spec)
    assert node.driver.guest(UUID).sata_disks == (ROOT, LOGS.name)


def test_seed_does_not_take_the_place_of_the_first_drive(nodes, node, installed):
    installer = put_image("installer", boot_cdrom("installer"), node.folder)
    node.driver.create(on("sata", replace(installed, boot=None, cdroms=(installer,), user_data="#!x"), drives=True))

    await_boots(node, "installer")
    assert node.driver.user_data(UUID) == "#!x"


def test_change_of_a_cdrom_leaves_the_bus_of_a_running_guest(node, installed):
    node.driver.create(on("virtio", installed, drives=True))
    pending = on("sata", installed, drives=True)

    node.driver.change_cdrom(pending.with_cdrom(1, put_image("cdrom", boot_cdrom("cdrom"), node.folder)), 1)

    node.driver.grow_disk(UUID, ROOT, 2)
    assert not node.driver.put_virtual_hardware(pending)


def test_stopped_guest_grows_moves_and_loses_a_disk(nodes, node, installed):
    spec = on("sata", replace(installed, data_disks=(LOGS,), starts=False, request={"disk_iops": 500}))
    node.driver.create(spec)

    node.driver.resize(UUID, Size(2, spec.memory_mb, 2))
    node.driver.grow_disk(UUID, LOGS.name, 3)
    assert node.driver.disk_sizes()[UUID] == {ROOT: 2, LOGS.name: 3}
    node.driver.release_disk(UUID, LOGS.name)
    node.driver.delete_disk(UUID, LOGS)
    move_root(node.driver, UUID, "bulk", size_gb=2)
    other = nodes[1]
    other.driver.receive(replace(spec, disk_gb=2, pool="bulk", data_disks=()))
    node.driver.migrate(MigrationSpec(UUID, other.endpoint, running=False))
    other.driver.stop(UUID, force=True)
    other.driver.start(UUID)

    await_boots(other, "disk")
    assert count_in_qemu(other, "ide-hd") == 1
    assert [block["inserted"]["iops"] for block in ask_qemu(other, "query-block") if not block["removable"]] == [500]


def test_restore_brings_a_removed_disk_back_on_sata_and_renews_the_generation(node, installed):
    spec = on("sata", replace(installed, data_disks=(LOGS,)), serial="one")
    node.driver.create(spec)
    await_boots(node, "disk")
    generation = ask_qemu(node, "query-vm-generation-id")
    snapshot = take_snapshot(node.driver, UUID, (ROOT, LOGS.name))
    restart_as(node, spec)
    await_boots(node, "disk", "disk")
    assert ask_qemu(node, "query-vm-generation-id") == generation
    node.driver.stop(UUID, force=True)
    node.driver.delete_disk(UUID, LOGS)

    pending = on("sata", replace(spec, own_disk=True))  # its owner has removed the serial number meanwhile
    node.driver.install_disk(pending, snapshot, no_progress, never, replaces=True)
    node.driver.start(UUID)

    await_boots(node, "disk", "disk", "disk")
    assert count_in_qemu(node, "ide-hd") == 2
    assert ask_qemu(node, "query-vm-generation-id") != generation
    assert ask_qemu(node, "query-uuid") == {"UUID": UUID}


def test_guest_without_disk_space_starts_on_sata(node):
    node.driver.create(on("sata", replace(EMPTY, disk_gb=0)))

    assert count_in_qemu(node, "ide-hd") == 1
