"""NAT, CPU quotas, snapshots and owners of files: libvirtd runs as root, as installed, in namespaces of its own."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.boot.firmware import read_variables
from fleet.hypervisor.libvirt.disks.snapshot import SOCKETS_FOLDER
from fleet.hypervisor.libvirt.xml import domain
from fleet.model.disks import Disk
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.image import Firmware
from fleet.model.instances.sizes import Size
from fleet.model.operations.progress import never, no_progress
from tests.hypervisor import unprivileged_worker
from tests.hypervisor.conftest import STOP_SECONDS_MAX, TinyImage
from tests.hypervisor.libvirt_driver import load_binding, marked_pool, open_driver, put_firmware, put_tiny
from tests.hypervisor.system_libvirt import system_libvirt
from tests.provision import DNSMASQ, IPTABLES, required
from tests.servers import wait_until
from tests.support.guests.cdroms import boot_cdrom, put_image

pytestmark = pytest.mark.system

BOOT_SECONDS_MAX = 120
QEMU_ID = 64055
UUID = "8d1c7b1e-0000-4000-8000-000000000001"
FORK_UUID = "8d1c7b1e-0000-4000-8000-000000000002"

NETWORK = """
<network>
  <name>default</name><forward mode='nat'/><bridge name='virbr0'/>
  <ip address='192.168.122.1' netmask='255.255.255.0'>
    <dhcp><range start='192.168.122.2' end='192.168.122.254'/></dhcp>
  </ip>
</network>
"""


@pytest.fixture
def nat_host(host_packages, hosts_folder):
    required(DNSMASQ)
    required(IPTABLES)
    with system_libvirt(host_packages, hosts_folder) as started:
        yield started


@pytest.fixture
def cpu_cgroup():
    group = Path(f"/sys/fs/cgroup/cpu/fleet-test-{os.getpid()}")
    if group.parent.is_symlink() or not os.access(group.parent, os.W_OK):
        pytest.skip("needs a writable cgroup v1 hierarchy that has only the cpu controller")
    group.mkdir()
    yield group
    remove = ["find", group, "-depth", "-type", "d", "-delete"]
    wait_until(lambda: subprocess.call(remove) == 0, seconds=STOP_SECONDS_MAX, what="an empty cgroup")


@pytest.mark.soak
def test_guest_that_keeps_its_vcpus_has_a_quota_until_it_grows_or_stops(host_packages, hosts_folder, cpu_cgroup):
    def allowed_cpus():
        [group] = cpu_cgroup.glob("machine/qemu-*")
        quota, period = (int((group / f"cpu.cfs_{name}_us").read_text()) for name in ("quota", "period"))
        return None if quota < 0 else quota / period

    load_binding(host_packages)
    with system_libvirt(host_packages, hosts_folder, str(cpu_cgroup)) as (_, uri):
        driver = open_driver(uri, hosts_folder / "node")
        driver.create(DomainSpec(uuid=UUID, name="web", cpus=3, memory_mb=96, disk_gb=1))
        for cpus, allowed in ((1, 1), (3, None), (2, 2)):
            driver.resize(UUID, Size(cpus, 96, 1))
            assert (allowed_cpus(), driver.domains()[0].vcpus) == (allowed, cpus)
        driver.stop(UUID, force=True)
        driver.start(UUID)
        assert (allowed_cpus(), driver.sizes(UUID).current.cpus) == (None, 2)


def test_no_qemu_gets_to_own_a_cdrom(host_packages, hosts_folder):
    load_binding(host_packages)
    folder = hosts_folder / "node"
    with system_libvirt(host_packages, hosts_folder) as (_, uri):
        driver = open_driver(uri, folder)
        cdroms = [put_image(name, boot_cdrom(name), folder) for name in ("first", "second")]
        spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=32, disk_gb=1, cdroms=(cdroms[0],))
        spec = replace(spec, request={"virtual_hardware": {"drives": True}})

        driver.create(spec)
        driver.change_cdrom(spec.with_cdrom(1, cdroms[1]), 1)
        driver.save(UUID, no_progress, never)
        driver.start(UUID)

        assert [driver.images.disk_path(cdrom).stat().st_uid for cdrom in cdroms] == [0, 0]
        driver.stop(UUID, force=True)
        driver.start_from_cdrom(UUID)
        wait_until(
            lambda: b"[second]" in driver.console(UUID, 0, 100_000).content, seconds=BOOT_SECONDS_MAX, what="the boot"
        )


def test_no_host_takes_shared_files_from_a_guest(host_packages, hosts_folder, tiny_image):
    """A local folder stands in for NFS."""

    def owners():
        files = [shared / "guests" / UUID / name for name in ("disk.raw", "seed.iso", "nvram.fd")]
        files += shared.glob(f"fast/{UUID}/data.*")
        return {(file.stat().st_uid, file.stat().st_gid) for file in files}

    load_binding(host_packages)
    shared = hosts_folder / "a/node"
    with (
        system_libvirt(host_packages, hosts_folder / "a") as (_, first_uri),
        system_libvirt(host_packages, hosts_folder / "b") as (_, second_uri),
    ):
        hosts_folder.chmod(0o711)
        put_firmware(host_packages, shared)
        fast = marked_pool(shared / "fast", "nfs-2")
        first, second = (
            open_driver(uri, shared, migration_uri=uri, shared=shared, fast=fast) for uri in (first_uri, second_uri)
        )
        image = replace(put_tiny(tiny_image, shared), firmware=Firmware.UEFI)
        spec = DomainSpec(uuid=UUID, name="web", cpus=1, memory_mb=96, disk_gb=1, boot=image)
        spec = replace(spec, data_disks=(Disk("data", 1, "fast"),))
        first.create(spec)
        assert first.add_disk(UUID, Disk("logs", 1, "fast"))
        assert owners() == {(0, QEMU_ID)}

        with pytest.raises(HypervisorError, match="lock"):
            second.create(replace(spec, reuses_disk=True))
        first.stop(UUID, force=True)
        assert owners() == {(0, QEMU_ID)}

        disk = shared / "guests" / UUID / "disk.raw"
        os.chown(disk, 0, 0)  # as the disk of a restored snapshot
        disk.chmod(0o600)
        first.start(UUID)
        assert owners() == {(0, QEMU_ID)}
        assert read_variables(disk.parent)


@pytest.mark.parametrize("source_runs", [True, False])
def test_disks_of_a_fork_on_shared_storage_stay_with_the_worker(host_packages, hosts_folder, source_runs):
    load_binding(host_packages)
    shared = hosts_folder / "node"
    with system_libvirt(host_packages, hosts_folder) as (_, uri):
        driver = open_driver(uri, shared, migration_uri=uri, shared=shared, fast=marked_pool(shared / "fast", "nfs-2"))
        source = DomainSpec(
            uuid=UUID, name="web", cpus=1, memory_mb=96, disk_gb=1, data_disks=(Disk("data", 1, "fast"),)
        )
        driver.create(source)
        if not source_runs:
            driver.stop(UUID, force=True)

        driver.copy_disk(UUID, replace(source, uuid=FORK_UUID, name="twin"), no_progress, never)

    copies = [shared / "guests" / FORK_UUID / "disk.raw", shared / "fast" / FORK_UUID / "data.data.qcow2"]
    assert [(copy.stat().st_uid, copy.stat().st_gid) for copy in copies] == [(0, QEMU_ID)] * 2
    assert [copy.stat().st_mode & 0o777 for copy in copies] == [0o660] * 2


@pytest.fixture
def kernel_uses_one_vcpu(monkeypatch):
    """QEMU 7.2 can go on running code that another emulated vCPU has patched, and Linux then hangs as it boots."""
    add_boot = domain.add_boot

    def add_boot_with_one_vcpu(system, *arguments, **options):
        add_boot(system, *arguments, **options)
        system.find("cmdline").text += " maxcpus=1"

    monkeypatch.setattr(domain, "add_boot", add_boot_with_one_vcpu)


@pytest.mark.usefixtures("kernel_uses_one_vcpu")
def test_guest_on_nat_network_has_address(
    nat_host, host_packages: Path, hosts_folder: Path, tiny_image: TinyImage
) -> None:
    (host, uri), folder, libvirt = nat_host, hosts_folder / "node", load_binding(host_packages)
    driver = open_driver(uri, folder, networks="nat=libvirt:default,lan=bridge:br9")
    abilities = driver.abilities()
    assert abilities is not None
    assert abilities.networks == ()
    assert abilities.absent_default == ("nat",)
    libvirt.open(uri).networkCreateXML(NETWORK)

    spec = DomainSpec(uuid=UUID, name="web", cpus=2, memory_mb=96, disk_gb=1, boot=put_tiny(tiny_image, folder))
    spec = replace(spec, user_data="#!/bin/sh\necho queues: $(grep -oE '(in|out)put[.].' /proc/interrupts)\n")
    old = os.umask(0o077)  # the daemons' umask
    try:
        driver.create(spec)
    finally:
        os.umask(old)
    wait_until(lambda: bool(driver.guest(UUID).addresses), seconds=BOOT_SECONDS_MAX, what="the guest's address")

    guest = driver.guest(UUID)
    [address] = guest.addresses
    assert address.startswith("192.168.122.")
    assert not guest.ports
    assert guest.networks == ("nat",)
    wait_until(
        lambda: f"has the address {address}".encode() in driver.console(UUID, 0, 100_000).content,
        seconds=BOOT_SECONDS_MAX,
        what="the same address on the console",
    )
    fetch = f"import urllib.request as r; print(r.urlopen('http://{address}/', timeout={BOOT_SECONDS_MAX}).read())"
    [init] = Path(f"/proc/{host.pid}/task/{host.pid}/children").read_text().split()
    page = subprocess.run(
        ["nsenter", "--net", "--target", init, sys.executable, "-c", fetch],
        capture_output=True,
        text=True,
        timeout=2 * BOOT_SECONDS_MAX,
        check=True,
    )
    assert UUID in page.stdout
    wait_until(
        lambda: b"queues: input.0 output.0 input.1 output.1" in driver.console(UUID, 0, 100_000).content,
        seconds=BOOT_SECONDS_MAX,
        what="two queues in the guest",
    )

    driver.delete(UUID)

    assert list(driver.domains()) == []


def test_worker_that_cannot_read_disks_takes_and_restores_snapshots(host_packages: Path, hosts_folder: Path) -> None:
    node = hosts_folder / "node"
    with system_libvirt(host_packages, hosts_folder) as (host, uri):
        (hosts_folder / "run/libvirt/libvirt-sock").chmod(0o666)
        for folder, owner, group, mode in (  # as the role makes them
            (node, unprivileged_worker.ID, QEMU_ID, 0o710),
            (node / "guests", unprivileged_worker.ID, QEMU_ID, 0o710),
            (node / SOCKETS_FOLDER, QEMU_ID, unprivileged_worker.ID, 0o2770),
        ):
            folder.mkdir(exist_ok=True)
            os.chown(folder, owner, group)
            folder.chmod(mode)
        [init] = Path(f"/proc/{host.pid}/task/{host.pid}/children").read_text().split()
        inside = ["nsenter", "--mount", "--pid", "--target", init, "env", "-C", Path(__file__).parents[3]]

        subprocess.run(
            [*inside, sys.executable, "-m", unprivileged_worker.__name__, uri, node],
            timeout=4 * BOOT_SECONDS_MAX,
            check=True,
        )
