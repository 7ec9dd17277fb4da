"""Which hosts a rollback restores. The real `sf-deploy` runs with a folder for each host's /opt and /etc."""

import json
import runpy
import subprocess
from itertools import count

import pytest

from tests.deploy.images import run
from tests.deploy.roots import PLAYBOOKS
from tests.provision import cannot_run

pytestmark = pytest.mark.system

ENTER = 'mount --bind "$0/opt" /opt; mount --bind "$0/etc" /etc; exec bash "$@"'
UNSHARE = ("unshare", "--map-root-user", "--mount")
rollback_plan = runpy.run_path(str(PLAYBOOKS / "roles/sf_defaults/filter_plugins/sf.py"))["rollback_plan"]


class FolderHosts:
    def __init__(self, folder):
        self.folder, self.times = folder, count(1)

    def deploy(self, host, *arguments):
        script = (PLAYBOOKS / "roles/sf/files/sf-deploy").read_text()  # the checkout may be below /opt
        return run(*UNSHARE, "sh", "-ec", ENTER, self.folder / host, "-c", script, "sf-deploy", *arguments)

    def roll_out(self, hosts, release, config="", *, finishes=True):
        time = str(next(self.times))
        for host in hosts.split():
            opt, etc = self.folder / host / "opt/sf", self.folder / host / "etc/sf"
            for folder in (opt / "venvs" / release, etc):
                folder.mkdir(parents=True, exist_ok=True)
            (opt / "venvs" / release / "installed").touch()
            (etc / "config").write_text(config)
            (opt / "venv").unlink(missing_ok=True)
            (opt / "venv").symlink_to(f"venvs/{release}")
            if finishes:
                self.deploy(host, "record", time)

    def plan(self):
        hosts = sorted(path.name for path in self.folder.iterdir())
        return rollback_plan({host: json.loads(self.deploy(host, "history")) for host in hosts}, ["c1"])

    def roll_back(self):
        """Return the release and the configuration of each host."""
        plan = self.plan()
        assert plan["too_new"] == []
        for host in plan["undo"]:
            self.deploy(host, "restore")
        assert self.plan() == {"undo": [], "too_new": []}
        roots = sorted(self.folder.iterdir())
        return [(root / "opt/sf/venv").readlink().name + (root / "etc/sf/config").read_text() for root in roots]


@pytest.fixture
def site(tmp_path):
    if run(*UNSHARE, "echo", "works", check=False) != "works":
        cannot_run("user namespaces are not available")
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


def test_host_that_failed_before_its_new_release_is_restored_too(site):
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


def test_release_from_before_ceph_gets_no_ceph_user(site):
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

    assert site.plan()["too_new"] == ["added", "h1"]


def test_only_releases_that_nothing_needs_are_pruned(site):
    unused, of_unit, running, previous, current = (digit * 16 for digit in "12345")
    root = site.folder / "h1"
    for release in (unused, of_unit, running, previous, current):
        site.roll_out("h1", release)
        (root / "opt/sf/wheels" / release).mkdir(parents=True)
    (root / "opt/sf/wheels/own").mkdir()
    (root / "etc/systemd/system").mkdir(parents=True)
    (root / "etc/systemd/system/sf-backup.service").write_text(f"ExecStart=:/opt/sf/venvs/{of_unit}/bin/fleet")

    with subprocess.Popen([f"/opt/sf/venvs/{running}/bin/python"], executable="cat", stdin=subprocess.PIPE):
        removed = site.deploy("h1", "prune")
        assert site.deploy("h1", "prune") == ""

    assert removed.splitlines() == [f"removed /opt/sf/{folder}/{unused}" for folder in ("venvs", "wheels")]
    assert site.roll_back() == ["A", previous, "A"]
