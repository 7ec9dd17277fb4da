"""Disk limits on real QEMU. Network rates need a kernel with `police`, so `tests/lab` measures them."""

import json
import re
from dataclasses import replace
from uuid import uuid4

import pytest

from fleet.hypervisor.contract import DiskMoveSpec, DiskSource, MigrationSpec
from fleet.model.base.units import MIB
from fleet.model.disks import ROOT, Disk
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor import host_pair
from tests.hypervisor.host_pair import GUEST, SECONDS_MAX, UUID, wait_until_it_serves
from tests.hypervisor.libvirt_driver import load_binding, marked_pool, open_driver, put_tiny
from tests.hypervisor.snapshot_files import copied, stored
from tests.servers import wait_until

pytestmark = pytest.mark.system

nodes = host_pair.nodes
LIMITED = replace(GUEST, request={"disk_iops": 20}, data_disks=(Disk("first", 1),))


@pytest.fixture
def driver(libvirt_host, host_packages, hosts_folder):
    load_binding(host_packages)
    made = open_driver(libvirt_host.uri, hosts_folder, bulk=marked_pool(hosts_folder / "bulk"))
    yield made
    made.delete(UUID, keep_disks=True)


def limit(driver, **limits):
    driver.write_record(UUID, replace(GUEST, request=limits).record)


def iops_in_qemu(host):
    answer = host.run(["virsh", "qemu-monitor-command", UUID, '{"execute": "query-block"}']).stdout
    disks = [block["inserted"] for block in json.loads(answer)["return"]]
    return [(disk["iops"], disk.get("group")) for disk in disks if not disk["ro"]]


def seconds_on_both_disks(driver, dd_options):
    """The guest reads one data disk while it writes the other, and tells the time itself."""
    tag = uuid4().hex[:8]
    script = (
        "cd /dev/disk/by-id; until [ -b virtio-second ]; do sleep 1; done; read a _ </proc/uptime; "
        f"dd if=virtio-first of=/dev/null iflag=direct {dd_options} & "
        f"dd if=/dev/zero of=virtio-second oflag=direct {dd_options}; "
        f"wait; read b _ </proc/uptime; echo {tag} $a $b end\n"
    )
    port = driver.open_serial_port(UUID)

    def times():
        port.read()
        return re.search(rf"{tag} ([\d.]+) ([\d.]+) end", driver.console(UUID, 0, MIB).content.decode(errors="replace"))

    try:
        port.write(script.encode())
        wait_until(times, seconds=SECONDS_MAX, what="dd ends", poll_seconds=0.2)
        began, ended = times().groups()
    finally:
        port.close()
    return float(ended) - float(began)


def test_guest_measures_one_limit_for_all_its_disks(driver, tiny_image, hosts_folder):
    driver.create(replace(LIMITED, request={"disk_iops": 5000}, boot=put_tiny(tiny_image, hosts_folder)))
    wait_until_it_serves(driver)
    assert driver.add_disk(UUID, Disk("second", 1))

    limit(driver, disk_rate_mb=2)
    rate_mb = 16 / seconds_on_both_disks(driver, "bs=128k count=64")
    limit(driver, disk_iops=30)
    iops = 240 / seconds_on_both_disks(driver, "bs=4k count=120")

    print(f"{rate_mb:.2f} MiB/s, {iops:.1f} IOPS")
    assert rate_mb == pytest.approx(2, rel=0.2)
    assert iops == pytest.approx(30, rel=0.2)
    assert sum(driver.counters()[UUID].disk_operations.values()) > 240


@pytest.mark.usefixtures("qemu_img")
def test_limit_outlasts_changes_of_disks_and_a_start_without_fleet(driver, libvirt_host):
    driver.create(LIMITED)
    assert driver.add_disk(UUID, Disk("second", 1))
    driver.move_disk(DiskMoveSpec(uuid=UUID, disk=Disk(ROOT, 1, "bulk")))
    assert driver.settle_disk_move(UUID, ROOT) == "bulk"
    copied(driver, UUID)
    assert iops_in_qemu(libvirt_host) == [(20, "fleet")] * 3

    for iops, group in ((50, "fleet"), (0, None), (70, "fleet")):
        limit(driver, disk_iops=iops)
        assert iops_in_qemu(libvirt_host) == [(iops, group)] * 3
        driver.stop(UUID, force=True)
        libvirt_host.run(["virsh", "start", UUID])
        assert iops_in_qemu(libvirt_host) == [(iops, group)] * 3


@pytest.mark.usefixtures("qemu_img")
def test_restored_guest_keeps_its_limit(driver, libvirt_host, hosts_folder):
    driver.create(LIMITED)
    driver.stop(UUID, force=True)
    blank = hosts_folder / "blank.qcow2"
    libvirt_host.run(["qemu-img", "create", "-f", "qcow2", blank, "1G"])
    restored = replace(LIMITED, own_disk=True, data_disks=(*LIMITED.data_disks, Disk("second", 1)))
    source = DiskSource({disk.name: stored(blank.read_bytes()) for disk in restored.disks})

    driver.install_disk(restored, source, no_progress, never, replaces=True)
    libvirt_host.run(["virsh", "start", UUID])

    assert iops_in_qemu(libvirt_host) == [(20, "fleet")] * 3


def test_update_keeps_an_operators_own_limit(driver, libvirt_host):
    driver.create(GUEST)
    libvirt_host.run(["virsh", "blkdeviotune", UUID, "vda", "--total-iops-sec", "9", "--group-name", "own"])

    limit(driver, tags={"role": "db"})

    assert iops_in_qemu(libvirt_host) == [(9, "own")]


def test_stored_network_rate_changes_and_goes(driver, libvirt_host, hosts_folder):
    driver.create(replace(GUEST, request={"network_rate_mb": 1}, starts=False))
    stored = libvirt_host.run(["virsh", "dumpxml", UUID]).stdout
    bridged = hosts_folder / "bridged.xml"
    bridged.write_text(stored.replace("<interface type='user'>", "<interface type='bridge'><source bridge='br0'/>"))
    libvirt_host.run(["virsh", "define", bridged])

    for rate_mb, averages in ((1, ["1048"] * 2), (10, ["10485"] * 2), (0, [])):
        limit(driver, network_rate_mb=rate_mb)
        assert re.findall(r"average='(\d+)'", libvirt_host.run(["virsh", "dumpxml", UUID]).stdout) == averages


def test_changed_limit_migrates(nodes):
    source, destination = nodes
    source.driver.create(LIMITED)
    limit(source.driver, disk_iops=5)

    destination.driver.receive(LIMITED)
    source.driver.migrate(MigrationSpec(UUID, destination.endpoint))

    assert iops_in_qemu(destination.host) == [(5, "fleet")] * 2
