"""A child gives up the protection that it has inherited."""

import subprocess
from pathlib import Path

import pytest

from fleet import oom_score
from fleet.storage.formats import qemu_img


@pytest.mark.parametrize(("inherited", "left"), [("-900\n", 0), ("0\n", 0), ("200\n", 200)])
def test_only_a_protection_is_removed(tmp_path, monkeypatch, inherited, left):
    monkeypatch.setattr(oom_score, "PROC", tmp_path)
    score = tmp_path / "7/oom_score_adj"
    score.parent.mkdir()
    score.write_text(inherited)

    oom_score.unprotect(7)

    assert int(score.read_text()) == left


def test_child_that_has_ended_is_no_error():
    with subprocess.Popen(["true"]) as child:
        child.wait()

    oom_score.unprotect(child.pid)


def test_copy_of_a_disk_is_not_protected(tmp_path, monkeypatch):
    program = tmp_path / "qemu-img"
    program.write_text(f"#!/bin/sh\necho $$ >{tmp_path}/pid\n")
    program.chmod(0o755)
    unprotected = []
    monkeypatch.setattr(qemu_img, "PROGRAM", str(program))
    monkeypatch.setattr(oom_score, "unprotect", unprotected.append)

    qemu_img.compress_file("source", "raw", Path("target"), lambda _percent: None)

    assert unprotected == [int((tmp_path / "pid").read_text())]
