"""A script stands in for `rbd`. The errors of the real commands are tested in `tests/hypervisor`."""

import errno
import itertools
import os
from pathlib import Path

import pytest

from fleet.model.domains.driver_errors import HypervisorError, raise_if_cancelled
from fleet.storage.rbd.commands import Ceph

KEY = "AQ" + "x" * 36 + "=="
SHOW_PROGRESS = r"printf '\rImage flatten: %d%% complete...' 9 12 >&2"


def failure_of(script: str, folder: Path, seconds: float = 60, watch=None, feed=None) -> OSError:
    program = folder / "rbd"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    with pytest.raises(OSError, match="rbd") as caught:
        Ceph(config_file=os.devnull, user="fleet", key_file=os.devnull).run(
            str(program), "ls", seconds=seconds, watch=watch, feed=feed
        )
    return caught.value


@pytest.mark.parametrize("watch", [None, lambda _percent: None])
def test_call_that_ignores_its_timeouts_ends_at_the_deadline(tmp_path: Path, watch) -> None:
    assert failure_of("exec sleep 600", tmp_path, seconds=0.05, watch=watch).errno == errno.ETIMEDOUT


def test_watch_gets_the_progress_and_can_end_the_call(tmp_path: Path) -> None:
    def watch(percent: int) -> None:
        raise_if_cancelled(lambda: percent == 12)

    with pytest.raises(HypervisorError, match="cancelled"):
        failure_of(f"{SHOW_PROGRESS}; exec sleep 600", tmp_path, watch=watch)


def test_message_has_no_progress(tmp_path: Path) -> None:
    assert failure_of(f"{SHOW_PROGRESS}; echo failed. the cause >&2; exit 5", tmp_path).strerror == "the cause"


def test_message_has_no_key(tmp_path: Path) -> None:
    assert failure_of(f"echo cannot decode {KEY} >&2; exit 22", tmp_path).strerror == "cannot decode KEY"


def test_missing_program_is_no_missing_image(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="install ceph-common") as caught:
        Ceph(config_file=os.devnull, user="fleet", key_file=os.devnull).run(str(tmp_path / "rbd"))
    assert caught.value.errno == errno.ENOTCONN


def answer_to(output: str, folder: Path):
    program = folder / "ceph"
    program.write_text(f"#!/bin/sh\ncat <<'END'\n{output}\nEND\n")
    program.chmod(0o755)
    return Ceph(config_file=os.devnull, user="fleet", key_file=os.devnull).json(str(program), "osd", "dump")


def test_figure_that_is_no_number_is_unknown_and_names_stay(tmp_path: Path) -> None:
    output = r'{"inf":inf,"scores":[-inf, nan,-nan,1.5],"pool_name":"a\":inf,\\","next":"nan"}'

    assert answer_to(output, tmp_path) == {
        "inf": None,
        "scores": [None, None, None, 1.5],
        "pool_name": 'a":inf,\\',
        "next": "nan",
    }


def test_other_bare_word_is_no_json(tmp_path: Path) -> None:
    with pytest.raises(OSError, match="the answer is no JSON"):
        answer_to('{"score":infinite}', tmp_path)


def test_feed_ends_when_the_program_stops_reading_or_fails(tmp_path: Path) -> None:
    endless = itertools.repeat(bytes(2**16))
    assert failure_of("exec sleep 600", tmp_path, seconds=0.05, feed=endless).errno == errno.ETIMEDOUT
    assert failure_of("echo no room >&2; exit 28", tmp_path, feed=endless).strerror == "no room"
