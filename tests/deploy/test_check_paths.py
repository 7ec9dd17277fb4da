"""A roll-out must not part a host's guests from their files."""

import subprocess

import pytest

from tests.deploy.roots import PLAYBOOKS


@pytest.mark.parametrize(
    ("paths", "disk", "refused"),
    [
        (["/guests/", "/blobs"], "/guests/1/disk", ""),
        (["/new", "/blobs"], "/guests/1/disk", "INSTANCES_PATH"),
        (["/guests", "/new"], "/guests/1/disk", "BLOBS_PATH"),
        (["/new", "/newer"], "/guests-of-others/disk", ""),
    ],
)
def test_path_changes_only_without_guests(tmp_path, paths, disk, refused):
    (tmp_path / "config").write_text("INSTANCES_PATH='/guests'\nBLOBS_PATH='/blobs/'\n")
    (tmp_path / "domain.xml").write_text(f"<source file='{disk}'/>")
    command = ["sh", PLAYBOOKS / "roles/sf_hypervisor/files/check-paths.sh", *paths, tmp_path / "config", tmp_path]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.stderr.partition(" ")[0] == refused
    assert done.returncode == (1 if refused else 0)
