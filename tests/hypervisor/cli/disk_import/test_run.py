"""From the files of another hypervisor to a guest on QEMU, through the command line."""

import json
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from fleet.model.base.units import MIB
from fleet.trial.control_plane import command_path
from tests.benchmarks.guests import BOOT_SECTOR
from tests.faults.cluster import Cluster
from tests.servers import HOST

pytestmark = pytest.mark.system


def test_imported_guest_boots_and_has_its_data(host_packages: Path, qemu_img: None, tmp_path: Path) -> None:
    (tmp_path / "root.raw").write_bytes(BOOT_SECTOR.ljust(MIB, b"\0"))
    (tmp_path / "data.raw").write_bytes(os.urandom(3 * MIB + 512))
    with ExitStack() as stack:
        cluster = Cluster(stack, [], host_packages)
        login = {"FLEET_URL": f"http://{HOST}:{cluster.api.port}", "FLEET_KEY_FILE": str(cluster.folder / "admin.key")}

        def run(program: str, arguments: str) -> bytes:
            return subprocess.check_output([program, *arguments.split()], cwd=tmp_path, env=os.environ | login)

        def fleet(arguments: str):
            return json.loads(run(command_path("fleet"), f"{arguments} --json"))

        run("qemu-img", "convert -f raw -O vmdk -o subformat=streamOptimized root.raw root.vmdk")
        fleet("snapshot import moved root.vmdk --data-disk data=data.raw --memory 64M --work-dir .")
        assert list(tmp_path.glob("fleet-import-*")) == []

        guest = fleet("instance create db --snapshot moved --wait")
        driver = cluster.rig.driver(guest["node"])
        cluster.wait(lambda: b"FLEET-UP" in driver.console(guest["uuid"], 0, MIB).content, "the guest boots")

        fleet("snapshot create db --name again --wait")
        fleet("snapshot export again data.qcow2 --disk data")
        run("qemu-img", "compare -f raw -F qcow2 data.raw data.qcow2")
