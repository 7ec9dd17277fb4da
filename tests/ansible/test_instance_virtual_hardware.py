"""CD-ROMs, firmware and tablet in plays and in the inventory."""

import json

import pytest

from fleet.client import Client
from tests.ansible.controller import Controller, task
from tests.support.guests.cdroms import boot_cdrom
from tests.support.programs.preset_plane import NO_CACHE, preset_plane

pytestmark = pytest.mark.system

NODE = {"name": "a", "cpu_threads": 8, "memory_mb": 16384, "disk_gb": 100}
BOX = {"name": "box", "cpus": 1, "memory_mb": 64, "disk_gb": 2, "cdroms": ["installer"], "firmware": "uefi"}
SWAPPED = {"name": "box", "cdroms": ["", "installer"], "tablet": False, "nic_model": "e1000e", "clock": "UTC"}
SECURE = {"name": "box", "firmware": "secure"}


def test_plays_are_idempotent_and_check_mode_changes_nothing(tmp_path, redis_url):
    (tmp_path / "installer.iso").write_bytes(boot_cdrom("installer"))
    (tmp_path / "newer.iso").write_bytes(boot_cdrom("newer"))
    image = {"name": "installer", "src": str(tmp_path / "installer.iso")}
    steps = {
        "try before the image": ("changed", task("instance", check=True, **BOX)),
        "add": ("changed", task("image", **image)),
        "add again": ("ok", task("image", **image)),
        "try to create": ("changed", task("instance", check=True, **BOX)),
        "create": ("changed", task("instance", **BOX)),
        "create again": ("ok", task("instance", **BOX)),
        "other seed": ("failed", task("instance", name="box", seed=True)),
        "unknown CD-ROM": ("failed", task("instance", name="box", cdroms=["", "absent"])),
        "replace a CD-ROM in use": ("failed", task("image", name="installer", src="newer.iso", replace=True)),
        "stop": ("changed", task("instance", state="stopped", **BOX)),
        "boot the CD-ROM": ("changed", task("instance", name="box", state="running", boot="cdrom")),
        "try to swap": ("changed", task("instance", check=True, **SWAPPED)),
        "unchanged": ("ok", task("instance", tablet=True, **BOX)),
        "swap": ("changed", task("instance", **SWAPPED)),
        "swap again": ("ok", task("instance", **SWAPPED)),
        "secure, unasked": ("failed", task("instance", check=True, **SECURE)),
        "secure": ("changed", task("instance", reset_variables=True, **SECURE)),
        "secure again": ("ok", task("instance", reset_variables=True, **SECURE)),
    }
    with preset_plane(tmp_path / "var", NO_CACHE, simulated=[NODE], redis_url=redis_url) as plane:
        access = {"FLEET_URL": plane.url, "FLEET_KEY_FILE": str(plane.state / "admin.key")}
        controller = Controller(tmp_path, **access)
        controller.run("fleet", "ansible", "install")
        (tmp_path / "fleet.yml").write_text("plugin: fleet.cloud.instances\n")

        played = controller.play({name: step for name, (_, step) in steps.items()})

        assert played.outcomes() == {name: outcome for name, (outcome, _) in steps.items()}, played.failures()
        assert "differs in seed" in played["other seed"]["msg"]
        variables = json.loads(controller.run("ansible-inventory", "-i", "fleet.yml", "--host", "box").stdout)
        assert "installer" in str(variables["fleet_cdroms"])
        with Client.from_env(environ=access) as client:
            box = client.instances.get("box")
            assert (box.cdroms, box.virtual_hardware["tablet"]) == (["", "installer"], False)
            pending_reset = {"firmware": "secure", "reset_variables": True}
            assert box.pending_hardware == {"nic_model": "e1000e", "tablet": False} | pending_reset
            assert [listed.name for listed in client.images.list()] == ["installer"]
