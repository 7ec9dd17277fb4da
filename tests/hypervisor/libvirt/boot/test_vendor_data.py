"""The vendor data of a clone and of a recreated guest, in the cloud-init of Debian 12 and 13."""

import pytest

from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.model.networks.interfaces import Interface
from tests.support.guests import cloud_init

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]  # the first run downloads the packages

ORIGINAL = "8d1c7b1e-0000-4000-8000-000000000001"
CLONE = "8d1c7b1e-0000-4000-8000-000000000002"
RECREATED = "8d1c7b1e-0000-4000-8000-000000000003"
USER_DATA = """#cloud-config
bootcmd: ['printf x >>/tmp/boots']
write_files: [{path: /tmp/first, content: x, append: true}]
"""
# It boots one disk with each seed in turn. Before each boot, the guest's owner writes the given machine id.
BOOTS = """
import json, shutil, subprocess, sys
from pathlib import Path
import yaml

folder = Path("/var/lib/cloud/seed/nocloud")
folder.mkdir(parents=True)
shutil.rmtree("/etc/cloud/cloud.cfg.d")
settings = {"datasource_list": ["NoCloud"], "network": {"config": "disabled"}}
settings["cloud_init_modules"] = ["bootcmd", "write_files"]
settings["datasource"] = {"NoCloud": {"fs_label": None}}  # it looks at no disk
Path("/etc/cloud/cloud.cfg").write_text(json.dumps(settings | {"system_info": {"distro": "debian"}}))
machine_ids = []
first_boots = []
for files, machine_id in json.load(sys.stdin):
    Path("/etc/machine-id").write_text(machine_id)
    for name, text in files.items():
        (folder / name).write_text(text)
    shutil.rmtree("/run/cloud-init", ignore_errors=True)
    for stage in (["--local"], []):
        subprocess.run(["cloud-init", "init", *stage], stdout=sys.stderr)
    machine_ids.append(Path("/etc/machine-id").read_text().strip())
    first_boots.append(len(Path("/tmp/first").read_text()))
vendor_settings = yaml.safe_load(Path("/var/lib/cloud/instance/vendor-cloud-config.txt").read_text())
boots = Path("/tmp/boots").read_text()
json.dump({"ids": machine_ids, "settings": vendor_settings, "boots": boots, "first_boots": first_boots}, sys.stdout)
"""


def files(uuid: str, *, is_clone: bool = False, set_up_as: str | None = None) -> dict[str, str]:
    interface = Interface(mac="0e:00:00:00:00:01", slot=0)
    image = seed(
        uuid=uuid,
        name="web",
        ssh_keys=(),
        user_data=USER_DATA,
        mac_addresses=[interface.mac],
        interfaces=[interface],
        new_machine_id=is_clone,
        set_up_as=set_up_as,
    )
    return {name: content.decode() for name, content in cloud_init.files_of(image).items()}


@pytest.mark.parametrize("release", [12, 13])
def test_only_the_first_boot_of_a_clone_replaces_the_machine_id(release):
    clone = files(CLONE, is_clone=True)
    boots = [(files(ORIGINAL, is_clone=False), "a" * 32), (clone, "a" * 32), (clone, "b" * 32)]

    result = cloud_init.run_python(release, BOOTS, boots)

    assert result["ids"] == ["a" * 32, CLONE.replace("-", ""), "b" * 32]
    assert result["settings"] == {
        "disable_root": False,
        "updates": {"network": {"when": ["boot", "boot-new-instance"]}},
    }
    assert result["boots"] == "xxx", "the user's bootcmd runs too"


@pytest.mark.parametrize("release", [12, 13])
def test_new_id_of_a_recreated_guest_repeats_no_first_boot_step(release):
    boots = [(files(ORIGINAL), "a" * 32), (files(RECREATED, set_up_as=ORIGINAL), "a" * 32), (files(CLONE), "a" * 32)]

    result = cloud_init.run_python(release, BOOTS, boots)

    assert result["first_boots"] == [1, 1, 2]
