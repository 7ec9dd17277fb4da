"""The role's script that lets the worker read the disks of earlier releases."""

import subprocess
from pathlib import Path

from fleet.hypervisor.libvirt.xml.elements import NAMESPACE

SCRIPT = Path(__file__).parents[2] / "deploy/ansible/roles/sf/files/open-disks.sh"
UUID = "8d1c7b1e-0000-4000-8000-000000000001"


def define(domains: Path, files: list[Path], namespace: str = NAMESPACE) -> None:
    metadata = f'  <metadata><instance xmlns="{namespace}"/></metadata>\n'
    sources = "".join(f"      <source file='{file}'>\n" for file in files)
    (domains / f"{UUID}.xml").write_text(f"<domain>\n  <uuid>{UUID}</uuid>\n{metadata}{sources}</domain>\n")


def private_file(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600)
    return path


def open_disks(domains: Path) -> list[str]:
    output = subprocess.check_output(["sh", "-s", domains], input=SCRIPT.read_text(), text=True)
    return output.splitlines()


def test_only_the_disks_of_fleets_guests_are_opened_and_only_once(tmp_path: Path) -> None:
    disks = [private_file(tmp_path / name) for name in (f"my nfs/{UUID}/disk.raw", f"fast/{UUID}/data.logs.qcow2")]
    others = [private_file(tmp_path / name) for name in (f"my nfs/{UUID}/seed.iso", "adopted/disk.raw")]
    link = tmp_path / f"fast/{UUID}/data.link.qcow2"
    link.symlink_to(others[1])
    unmounted = tmp_path / f"bulk/{UUID}/data.old.qcow2"
    define(tmp_path, [unmounted, link, *disks, *others])

    assert open_disks(tmp_path) == list(map(str, disks))

    assert [file.stat().st_mode & 0o777 for file in disks] == [0o640, 0o640]
    assert [file.stat().st_mode & 0o777 for file in others] == [0o600, 0o600]
    assert open_disks(tmp_path) == []


def test_foreign_domain_with_the_same_layout_stays_closed(tmp_path: Path) -> None:
    disk = private_file(tmp_path / UUID / "disk.config")
    define(tmp_path, [disk], namespace="urn:another-manager")

    assert open_disks(tmp_path) == []
    assert disk.stat().st_mode & 0o777 == 0o600


def test_host_without_guests_has_nothing_to_open(tmp_path: Path) -> None:
    assert open_disks(tmp_path) == []
