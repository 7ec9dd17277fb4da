"""Which hosts a rollback within one release restores."""

import subprocess

import pytest

from tests.deploy.folder_hosts import FolderHosts

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path):
    made = FolderHosts(tmp_path)
    made.roll_out("c1 h1 h2", "old")
    made.roll_out("c1 h1 h2", "A")
    return made


@pytest.mark.parametrize("finishes", [True, False])
def test_stages_of_one_wheel_are_undone_together(site, finishes):
    site.roll_out("c1 h1", "B")
    site.roll_out("h2", "B", finishes=finishes)

    assert site.roll_back() == ["A", "A", "A"]


@pytest.mark.parametrize("finishes", [True, False])
def test_change_of_configuration_is_undone_alone(site, finishes):
    site.roll_out("c1 h1", "A", "+changed", finishes=finishes)

    assert site.roll_back() == ["A", "A", "A"]


def test_host_that_failed_before_its_new_wheel_is_restored_too(site):
    site.roll_out("c1", "B", "+changed", finishes=False)
    site.roll_out("h1", "A", "+changed", finishes=False)

    assert site.roll_back() == ["A", "A", "A"]


def test_hardware_files_go_with_their_rollout(site):
    files = [site.folder / "h1/etc/sf" / name for name in ("devices.json", "hardware.json")]
    for file in files:
        file.write_text("{}")
    site.roll_out("h1", "A")

    assert site.roll_back() == ["A", "A", "A"]
    assert not any(file.exists() for file in files)


@pytest.mark.parametrize(("old", "new"), [("", "CEPH_USER='b'\n"), ("CEPH_USER='a'\n", "")])
def test_ceph_user_stays_with_its_key(site, old, new):
    key_file = "CEPH_KEY_FILE='/key'\n"
    site.roll_out("h1", "A", old + key_file)
    site.roll_out("h1", "A", new + key_file + "+changed")

    assert site.roll_back() == ["A", "A" + key_file + new, "A"]


def test_configuration_from_before_ceph_gets_no_ceph_user(site):
    site.roll_out("c1 h1 h2", "B", "CEPH_USER='a'\nCEPH_KEY_FILE='/key'\n")

    assert site.roll_back() == ["A", "A", "A"]


def test_interrupted_rollback_continues(site):
    site.roll_out("c1 h1", "B")
    site.roll_out("h2", "B", finishes=False)
    site.deploy("h2", "restore")

    assert site.roll_back() == ["A", "A", "A"]


def test_hosts_that_would_be_newer_than_the_api_are_named(site):
    site.roll_out("c1 h1", "B")
    site.roll_out("h1", "B", "+changed")
    site.roll_out("added", "B")
    site.roll_out("h2", "B", finishes=False)

    assert [fault.split()[0] for fault in site.plan()["faults"]] == ["added", "h1"]


def test_only_environments_that_nothing_needs_are_pruned(site):
    unused, of_unit, running, previous, current = (digit * 16 for digit in "12345")
    root = site.folder / "h1"
    for release in (unused, of_unit, running, previous, current):
        site.roll_out("h1", release)
        (root / "opt/sf/wheels" / release).mkdir(parents=True)
    (root / "opt/sf/wheels/own").mkdir()
    (root / "etc/systemd/system/sf-hardware.service").write_text(f"ExecStart=:/opt/sf/venvs/{of_unit}/bin/fleet")

    with subprocess.Popen([f"/opt/sf/venvs/{running}/bin/python"], executable="cat", stdin=subprocess.PIPE):
        removed = site.deploy("h1", "prune")
        assert site.deploy("h1", "prune") == ""

    assert removed.splitlines() == [f"removed /opt/sf/{folder}/{unused}" for folder in ("venvs", "wheels")]
    assert site.roll_back() == ["A", previous, "A"]
