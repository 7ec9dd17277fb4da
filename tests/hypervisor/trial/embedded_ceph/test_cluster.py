"""The embedded Ceph: its keys, QEMU's access, and a restart."""

import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fleet.model.storage.pool_setting import CEPH_SECRET_UUID
from fleet.trial.embedded_ceph.cluster import EmbeddedCeph
from tests.hypervisor.conftest import LibvirtHost
from tests.servers import wait_until
from tests.support.storage.ceph import Ceph

pytestmark = pytest.mark.system


def is_allowed(ceph: Ceph, user: str, words: str) -> bool:
    program, *arguments = words.split()
    access = ["--conf", ceph.config_file, "--id", user, "--keyfile", ceph.folder / f"{user}.key"]
    return subprocess.run([ceph.bin / program, *access, *arguments], timeout=120, check=False).returncode == 0


def test_each_key_has_only_its_own_rights(ceph: Ceph) -> None:
    lift = "ceph osd blocklist range rm 192.0.2.200/32"

    assert is_allowed(ceph, "fleet", "rbd ls vms")
    assert not is_allowed(ceph, "fleet", lift)
    assert is_allowed(ceph, "fleet-blocklist", lift)
    assert not is_allowed(ceph, "fleet-blocklist", "rbd ls vms")


@pytest.mark.soak
@pytest.mark.parametrize("attempt", range(10))
def test_writes_resume_after_a_freeze_beyond_the_default_read_lease(ceph: Ceph, ceph_pool: str, attempt: int) -> None:
    with ThreadPoolExecutor() as threads:
        writes = threads.submit(ceph.run, "rados", "--pool", ceph_pool, "bench", "3", "write", "-b", "512", "-t", "32")
        wait_until(lambda: "benchmark" in ceph.run("rados", "--pool", ceph_pool, "ls"), seconds=60, what="a write")
        with ceph.frozen("osd"):
            time.sleep(20)

        assert "Total writes made" in writes.result()


def test_qemu_of_a_host_writes_with_the_secret(
    ceph: Ceph, ceph_host: LibvirtHost, ceph_pool: str, tmp_path: Path
) -> None:
    ceph.run("rbd", "create", "--size", "8M", f"{ceph_pool}/disk")
    (tmp_path / "domain.xml").write_text(f"""
        <domain type='qemu'><name>writer</name><memory unit='MiB'>32</memory><os><type>hvm</type></os><devices>
          <disk type='network'><driver type='raw' cache='none'/><target dev='vda'/>
            <source protocol='rbd' name='{ceph_pool}/disk'><config file='{ceph.config_file}'/>
              <auth username='fleet'><secret type='ceph' uuid='{CEPH_SECRET_UUID}'/></auth>
            </source>
          </disk>
        </devices></domain>""")
    write = 'qemu-io -d virtio-disk0/virtio-backend "write -P 65 1024 512"'

    ceph_host.run(
        ["virsh", f"create --paused --autodestroy {tmp_path}/domain.xml; qemu-monitor-command writer --hmp '{write}'"]
    )

    assert ceph.read(f"{ceph_pool}/disk", 1022, 4) == b"\0\0AA"


@pytest.mark.soak
def test_objects_survive_a_crash_and_the_loss_of_the_port(ceph_packages: Path, hosts_folder: Path) -> None:
    folder = hosts_folder / "a #b,c"
    with EmbeddedCeph(packages=ceph_packages, folder=folder, size_gb=4) as first:
        first.run("rbd", "create", "--size", "8M", "vms/kept")
        for daemon in ("osd", "mgr", "mon"):
            first.processes.kill(daemon)

    with (
        socket.create_server((first.address, first.port)),
        EmbeddedCeph(packages=ceph_packages, folder=folder, size_gb=2) as second,
    ):
        assert second.run("rbd", "ls", "vms") == "kept\n"
        assert second.run("ceph", "fsid").strip() == first.fsid
