"""The manual's commands remove fleet's daemons, and leave the units that the remaining guests need."""

import subprocess
from pathlib import Path

from tests.deploy.roots import PLAYBOOKS
from tests.soak.runbooks import blocks

UNIT_FOLDER = "/etc/systemd/system"


def units_in(folder: Path) -> set[str]:
    names = {path.name.removesuffix(".j2") for path in folder.rglob("sf[-.]*")}
    return {name for name in names if name.endswith((".service", ".socket", ".timer", ".target"))}


def test_only_the_units_that_serve_guests_stay(tmp_path: Path) -> None:
    for_guests = units_in(PLAYBOOKS / "roles/sf_hypervisor")
    for_guests |= {"sf-bridge-br0.service", "sf-tidy-libvirt.service", "sf-tidy-libvirt.timer"}
    installed = for_guests | units_in(PLAYBOOKS / "roles") | units_in(PLAYBOOKS.parents[1] / "systemd")
    wanted = tmp_path / "multi-user.target.wants"
    wanted.mkdir()
    for unit in installed:
        (tmp_path / unit).touch()
        (wanted / unit).touch()
    [commands] = blocks("uninstall.md", "Uninstall fleet")
    loop = commands[: commands.index("\ndone\n")] + "\ndone"  # the commands after the loop name other folders
    script = loop.replace(UNIT_FOLDER, str(tmp_path)).replace("systemctl stop", "echo")

    stopped = subprocess.check_output(["bash", "-ec", script], text=True).split()

    assert {"sf-vlans.service", "sf-worker.service"} <= installed
    assert units_in(wanted) == units_in(tmp_path) == for_guests
    assert [unit for unit in for_guests for pattern in stopped if Path(unit).match(pattern)] == []
