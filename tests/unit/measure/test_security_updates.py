"""The real apt on lists of the test's own, and when it runs."""

import os
import shutil
import subprocess
import threading

import pytest

from fleet.measure.security_updates import PAUSE_SECONDS, PAUSE_SECONDS_MIN, UpdateCounter, count_with_apt
from tests.provision import cannot_run
from tests.servers import wait_until


def package(name, version, **fields):
    lines = {"Package": name, "Version": version, "Architecture": "all", **fields}
    return "".join(f"{key}: {value}\n" for key, value in lines.items()) + "\n"


def test_only_installable_updates_from_the_security_archive_count(tmp_path):
    if shutil.which("apt-get") is None:
        cannot_run("this system has no apt")
    offered = {
        "stable": [("plain", "2"), ("in-both", "2"), ("debian-security-support", "2")],
        "stable-security": [("fixed", "2"), ("in-both", "2"), ("held", "2"), ("current", "1"), ("absent", "2")],
    }
    for suite, packages in offered.items():
        prefix = f"_mirror_dists_{suite}"
        (tmp_path / f"{prefix}_Release").write_text(f"Label: Debian\nSuite: {suite}\nVersion: 12\nComponents: main\n")
        listed = [package(name, version, Filename=f"{name}.deb", Size=1) for name, version in packages]
        (tmp_path / f"{prefix}_main_binary-all_Packages").write_text("".join(listed))
    (tmp_path / "sources.list").write_text(
        "".join(f"deb [trusted=yes] file:/mirror {suite} main\n" for suite in offered)
    )
    names = ("plain", "in-both", "debian-security-support", "fixed", "current")
    installed = [package(name, "1", Status="install ok installed") for name in names]
    (tmp_path / "status").write_text("".join([*installed, package("held", "1", Status="hold ok installed")]))
    folders = {
        "Dir::State": tmp_path,
        "Dir::State::lists": tmp_path,
        "Dir::State::status": tmp_path / "status",
        "Dir::Etc": tmp_path,
        "Dir::Cache": tmp_path,
        "Dir::Log": tmp_path,
    }

    assert count_with_apt([f"--option={name}={path}" for name, path in folders.items()]) == 2


class Apt:
    def __init__(self, folder):
        self.result = 3
        self.runs = 0
        self.now = 0
        self.counter = UpdateCounter(self.count, [folder], lambda: self.now)

    def count(self):
        self.runs += 1
        if isinstance(self.result, Exception):
            raise self.result
        return self.result

    def read_after(self, seconds):
        self.now += seconds
        self.counter.read()
        wait_until(lambda: all(one.name != "apt" for one in threading.enumerate()), seconds=30, what="apt ends")
        return self.counter.read(), self.runs


def test_apt_runs_hourly_and_soon_after_its_files_change(tmp_path):
    apt = Apt(tmp_path)
    assert apt.read_after(0) == (3, 1)
    assert apt.read_after(PAUSE_SECONDS - 1) == (3, 1)
    assert apt.read_after(1) == (3, 2)

    apt.result = 0
    os.utime(tmp_path, (1, 1))
    assert apt.read_after(PAUSE_SECONDS_MIN - 1) == (3, 2)
    assert apt.read_after(1) == (0, 3)


@pytest.mark.parametrize(
    ("error", "count"), [(subprocess.CalledProcessError(100, "apt-get"), 3), (FileNotFoundError(), 0)]
)
def test_failed_run_keeps_the_count_unless_there_is_no_apt(tmp_path, error, count):
    apt = Apt(tmp_path)
    apt.read_after(0)
    apt.result = error

    assert apt.read_after(PAUSE_SECONDS) == (count, 2)
