"""`fleet instance cdrom` and `fleet instance start --boot`, on a simulated node."""

from types import SimpleNamespace

import pytest

from tests.servers import free_port
from tests.support.guests.cdroms import boot_cdrom
from tests.support.programs.forking_plane import ForkingPlane

pytestmark = pytest.mark.system

NODE = {"name": "a", "cpu_threads": 64, "memory_mb": 65536, "disk_gb": 500}


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """What the fixture `fleet` needs, of a cluster that has a worker."""
    with ForkingPlane(port=free_port(), state=tmp_path_factory.mktemp("cdroms"), simulated=[NODE]) as plane:
        yield SimpleNamespace(url=plane.url, key_file=plane.state / "admin.key")


def test_guest_gets_a_cdrom_boots_from_it_and_gives_it_up(fleet, tmp_path):
    file = tmp_path / "tools.iso"
    file.write_bytes(boot_cdrom("tools"))
    fleet("image", "add", "tools", str(file))
    fleet("instance", "create", "box", "--cpus", "1", "--memory", "64M", "--disk", "1G", "--wait")

    assert (
        "To apply it now: fleet instance reboot box"
        in fleet("instance", "cdrom", "insert", "box", "tools", "--wait").out
    )
    fleet("instance", "stop", "box", "--wait")
    fleet("instance", "start", "box", "--boot", "cdrom", "--wait")
    assert (
        "tools is in drive 2 of box"
        in fleet("instance", "cdrom", "insert", "box", "tools", "--drive", "2", "--wait").out
    )
    for drive in ("1", "2"):
        assert (
            f"Drive {drive} of box is empty"
            in fleet("instance", "cdrom", "eject", "box", "--drive", drive, "--wait").out
        )

    fleet("image", "remove", "tools", "--yes")
