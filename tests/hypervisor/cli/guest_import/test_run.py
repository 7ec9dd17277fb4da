"""From a Proxmox host's volumes to a guest on QEMU, through the command line."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from fleet.model.base.units import GIB, MIB
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from fleet.trial.control_plane import command_path
from tests.benchmarks.guests import BOOT_SECTOR
from tests.libvirt_node import WORK_SECONDS_MAX, libvirt_node
from tests.servers import wait_until
from tests.support.guests.foreign_guests import stand_in_pvesm
from tests.support.storage.ceph import Ceph

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("qemu_img")]

MAC = "bc:24:11:65:43:21"
CONF = f"""boot: order=scsi1
memory: 64
net0: e1000={MAC.upper()},bridge=vmbr0
ostype: l26
scsi0: tank:vm-100-disk-0,size=1M
scsi1: tank:vm-100-disk-1,size=1M
"""


def as_rbd_volume(ceph: Ceph, disk: Path) -> str:
    """Return what `pvesm path` answers for a volume in Proxmox's own Ceph."""
    image = f"{ceph.new_pool(granted=False)}/{disk.name}"
    ceph.run("rbd", "import", "--no-progress", disk, image)
    keyring = disk.with_suffix(".keyring")
    keyring.write_text(ceph.run("ceph", "auth", "get", "client.admin"))
    return f"rbd:{image}:conf={ceph.config_file}:id=admin:keyring={keyring}"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("storage", ["lvm", "rbd"])
def test_proxmox_guest_keeps_its_data_and_boots_only_at_its_start(
    host_packages: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest, storage: str
) -> None:
    root = tmp_path / "root"
    root.write_bytes(BOOT_SECTOR.ljust(MIB, b"\0"))
    data = tmp_path / "data"
    write_empty_qcow2(data, 5 * GIB, root)  # the guest has written this header into its raw disk
    os.truncate(data, MIB)
    (tmp_path / "100.conf").write_text(CONF)
    volumes = {"tank:vm-100-disk-0": data, "tank:vm-100-disk-1": root}
    if storage == "rbd":
        ceph = request.getfixturevalue("ceph")
        monkeypatch.setenv("PATH", str(ceph.bin), prepend=os.pathsep)  # its qemu-img has the RBD driver
        volumes = {volume: as_rbd_volume(ceph, disk) for volume, disk in volumes.items()}
    path = stand_in_pvesm(tmp_path, volumes)
    with libvirt_node(host_packages, settings={"NODE_DISK_RESERVATION_GB": "0"}) as node:
        api = node.caller
        access = {"FLEET_URL": node.plane.url, "FLEET_KEY_FILE": str(node.plane.state / "admin.key"), "PATH": path}
        command = [command_path("fleet"), "--json", "instance", "import", "db", "100.conf", "--map", "vmbr0=user"]
        environment = {**os.environ, **access, "XDG_CACHE_HOME": str(tmp_path)}
        ended = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, check=False)
        assert ended.returncode == 0, ended
        result = json.loads(ended.stdout)
        assert (result["state"], result["mac_addresses"], api.snapshots.list()) == ("stopped", [MAC], [])
        assert node.console_log("db") == ""

        api.instances.start("db").wait()
        wait_until(lambda: "FLEET-UP" in node.console_log("db"), seconds=WORK_SECONDS_MAX, what="the boot")

        api.snapshots.export(api.snapshots.wait(api.snapshots.create("db")), tmp_path / "copy", disk="scsi0")
    subprocess.run(["qemu-img", "compare", "-f", "raw", "-F", "qcow2", data, tmp_path / "copy"], check=True)
