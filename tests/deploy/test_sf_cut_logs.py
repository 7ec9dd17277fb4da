"""The role's script sf-cut-logs. test_fleet.py runs it on the logs of a real virtlogd."""

import runpy
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.guest.console_log import FILE_BYTES_MAX, FILES, read_log
from tests.deploy.roots import PLAYBOOKS

script = runpy.run_path(str(PLAYBOOKS / "roles/sf_hypervisor/files/sf-cut-logs"))
BYTES_MAX = script["BYTES_MAX"]


@pytest.fixture
def log(tmp_path):
    with (tmp_path / FILES[0]).open("ab", buffering=0) as log:
        yield log


def cut(log):
    assert script["cut"](Path(f"/proc/self/fd/{log.fileno()}")) is None


def test_log_stays_bounded_and_its_end_can_be_read(log, tmp_path):
    log.write(b"seen")
    assert read_log(tmp_path, 0, 100).content == b"seen"

    for _ in range(3):
        log.write(b"x" * BYTES_MAX + b"end\n")
        cut(log)
    log.write(b"$ ")

    assert [(tmp_path / name).stat().st_size for name in FILES[:2]] == [2, FILE_BYTES_MAX]
    assert read_log(tmp_path, 0, BYTES_MAX).content == b"x" * (FILE_BYTES_MAX - 4) + b"end\n$ "


def test_log_within_the_limit_is_left_alone(log, tmp_path):
    log.write(bytes(BYTES_MAX))

    cut(log)

    assert [(path.name, path.stat().st_size) for path in tmp_path.iterdir()] == [(FILES[0], BYTES_MAX)]


def test_link_in_the_place_of_the_old_file_is_not_followed(log, tmp_path):
    (tmp_path / "other").write_text("kept")
    (tmp_path / FILES[1]).symlink_to("other")
    log.write(bytes(BYTES_MAX + 1))

    cut(log)

    assert (tmp_path / "other").read_text() == "kept"
    assert (tmp_path / FILES[1]).stat().st_size == FILE_BYTES_MAX
