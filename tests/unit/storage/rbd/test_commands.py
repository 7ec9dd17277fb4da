"""A script stands in for `rbd`. The errors of the real commands are tested in `tests/hypervisor`."""

import errno
import os
from pathlib import Path

import pytest

from fleet.storage.rbd.commands import Ceph

KEY = "AQ" + "x" * 36 + "=="


def failure_of(script: str, folder: Path, seconds: float = 60) -> OSError:
    program = folder / "rbd"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    with pytest.raises(OSError, match="rbd") as caught:
        Ceph(config_file=os.devnull, user="fleet", key_file=os.devnull).run(str(program), "ls", seconds=seconds)
    return caught.value


def test_call_that_ignores_its_timeouts_ends_at_the_deadline(tmp_path: Path) -> None:
    assert failure_of("exec sleep 600", tmp_path, seconds=0.05).errno == errno.ETIMEDOUT


def test_message_has_no_key(tmp_path: Path) -> None:
    assert failure_of(f"echo cannot decode {KEY} >&2; exit 22", tmp_path).strerror == "cannot decode KEY"


def test_missing_program_is_no_missing_image(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="install ceph-common") as caught:
        Ceph(config_file=os.devnull, user="fleet", key_file=os.devnull).run(str(tmp_path / "rbd"))
    assert caught.value.errno == errno.ENOTCONN
