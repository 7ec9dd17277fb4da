"""The export of an increment, by the command line and by the web console, as a real qemu-img sees it."""

import hashlib
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.model.base.units import GIB, MIB
from tests.hypervisor.conftest import host_packages, qemu_img
from tests.servers import wait_until
from tests.support.api.served import Fleet, clean_environment
from tests.support.programs.browser import open_page
from tests.support.programs.preset_plane import preset_plane
from tests.support.programs.releases import Release, installed

__all__ = ["host_packages", "qemu_img"]

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("qemu_img")]

NODE = {"name": "a", "cpu_threads": 64, "memory_mb": 65536, "disk_gb": 500}


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    """The snapshot `last` builds on a deleted one. Its disk has grown, and has changed and zeroed blocks."""
    rng = random.Random(84)
    plane = preset_plane(tmp_path_factory.mktemp("export"), {}, simulated=[NODE])
    with plane, plane.client() as client:
        uuid = client.instances.create("db", cpus=1, memory_mb=64, disk_gb=1).wait().uuid
        driver = simulated_hypervisor(plane.state / "instances/simulated-domains", "a")
        driver.disk(uuid).write(0, rng.randbytes(9 * MIB) + b"text" * MIB)
        full = client.snapshots.wait(client.snapshots.create(uuid))
        driver.disk(uuid).write(MIB, bytes(MIB) + rng.randbytes(1000))
        middle = client.snapshots.wait(client.snapshots.create(uuid))
        client.instances.resize(uuid, disk_gb=2).wait()
        driver.disk(uuid).write(10 * MIB, b"changed")
        driver.disk(uuid).write(2 * GIB - 3, b"end")
        last = client.snapshots.wait(client.snapshots.create(uuid, name="last"))
        assert last.size_bytes < MIB
        client.snapshots.delete(middle)
        yield SimpleNamespace(
            url=plane.url,
            key_file=plane.state / "admin.key",
            uuid=last.uuid,
            disk=driver.disk(uuid).path,
            full_copy=plane.state / "snapshots" / full.uuid / "disk.qcow2",
        )


def assert_is_whole(exported: Path, disk: Path) -> None:
    subprocess.run(["qemu-img", "check", exported], check=True)
    subprocess.run(["qemu-img", "compare", "-f", "qcow2", "-F", "raw", exported, disk], check=True)


def test_client_of_0_5_0_joins_marked_increments(served: SimpleNamespace, tmp_path: Path) -> None:
    old = Release("0.5.0", installed("35f31f73") or pytest.skip("the old wheel needs the history with 35f31f73"))
    access = {"FLEET_URL": served.url, "FLEET_KEY_FILE": str(served.key_file), "XDG_CACHE_HOME": str(tmp_path)}
    exported = tmp_path / "last.qcow2"

    subprocess.run(old.cli("snapshot", "export", "last", str(exported)), env=clean_environment() | access, check=True)

    assert_is_whole(exported, served.disk)


def test_web_console_joins_the_chain(served: SimpleNamespace, tmp_path: Path) -> None:
    exported = tmp_path / "downloads/last.qcow2"
    with open_page(served.url, tmp_path) as page:
        page.sign_in("system", served.key_file.read_text().strip())
        page.visit(f"snapshots/{served.uuid}")
        page.activate("Export")
        page.sees("The browser downloads")
        page.activate("Download")
        page.sees("last.qcow2 is intact")
        wait_until(lambda: exported.exists() and exported.stat().st_size > 0, seconds=60, what="the download")
    assert_is_whole(exported, served.disk)


def test_command_joins_the_chain_and_keeps_no_damaged_file(fleet: Fleet, served, tmp_path: Path) -> None:
    exported = tmp_path / "out.qcow2"
    shown = fleet("snapshot", "export", "last", str(exported), "--json").json
    assert_is_whole(exported, served.disk)
    content = exported.read_bytes()
    assert (shown["size_bytes"], shown["sha256"]) == (len(content), hashlib.sha256(content).hexdigest())

    intact = served.full_copy.read_bytes()
    served.full_copy.write_bytes(intact[:100_000] + bytes(100) + intact[100_100:])
    try:
        refused = fleet("snapshot", "export", "last", str(tmp_path / "damaged.qcow2"))
    finally:
        served.full_copy.write_bytes(intact)
    assert "differs from its sum" in " ".join(refused.err.split())
    assert list(tmp_path.glob("*damaged*")) == []
