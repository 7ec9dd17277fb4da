"""A description reaches only the files of its own folder, whatever its format."""

import os
from pathlib import Path

import pytest

from fleet.cli.guest_import.source_guest import DiskFile
from tests.support.guests.descriptions import DOMAIN, OVF, VMX, changed, read, root_problem

ROOT_DISKS = {"vmx": (VMX, "Büro web.vmdk"), "ovf": (OVF, "web.vmdk"), "xml": (DOMAIN, "/images/web.qcow2")}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    folder = tmp_path / "guest"
    (folder / "disks").mkdir(parents=True)
    (tmp_path / "guest-2").mkdir()
    for file in ("secret", "guest-2/secret", "guest/disks/a", "guest/Twin", "guest/tWin"):
        (tmp_path / file).touch()
    (folder / "link").symlink_to("../secret")
    (folder / "up").symlink_to("..")
    (folder / "loop").symlink_to("loop")
    (folder / "inner").symlink_to("disks/a")
    os.mkfifo(folder / "pipe")
    return folder


@pytest.mark.parametrize("kind", ROOT_DISKS)
@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("../secret", "outside"),
        (r"disks\..\..\secret", "outside"),
        ("{parent}/secret", "outside"),
        ("{parent}/guest/../secret", "outside"),
        ("{parent}/guest-2/secret", "outside"),
        ("file://{parent}/secret", "outside"),
        ("https://example.invalid/disk", "outside"),
        (r"C:\guests\disk", "outside"),
        ("[store1] web/disk", "outside"),
        ("link", "a link that leaves"),
        ("up/secret", "a link that leaves"),
        ("loop", "cannot be read"),
        ("pipe", "not a regular file"),
        ("disks", "not a regular file"),
        ("twin", "can mean"),
        ("disks/a/b", "missing"),
    ],
)
def test_file_is_not_read(folder: Path, kind: str, name: str, problem: str) -> None:
    content = changed(*ROOT_DISKS[kind], name.format(parent=folder.parent))

    assert problem in root_problem(read(folder / f"web.{kind}", content)).replace(str(folder.parent), "")


def test_escapes_hide_no_parent(folder: Path) -> None:
    assert "outside" in root_problem(read(folder / "web.ovf", changed(*ROOT_DISKS["ovf"], "%2e%2e%2fsecret")))
    assert "outside" in root_problem(read(folder / "web.vmx", changed(*ROOT_DISKS["vmx"], "|2E|2E/secret")))


@pytest.mark.parametrize("name", ["disks/a", r".\Disks\A", "inner", "{folder}/disks/a"])
def test_file_within_the_folder_is_read(folder: Path, name: str) -> None:
    guest = read(folder / "web.vmx", changed(*ROOT_DISKS["vmx"], name.format(folder=folder)))

    assert guest.disks[0].data == DiskFile(folder / "disks/a")
